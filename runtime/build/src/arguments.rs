//! Global build arguments: `--build-arg`, the platform arguments, and `ARG` before the first `FROM`.
//!
//! Source: Dockerfile reference, "ARG", "Predefined ARGs", "Automatic platform ARGs in the global scope".

pub use skiff_context::platform::architecture_of;

use crate::dockerfile::{Instruction, Kind};
use crate::error::{Error, Result};
use crate::expand::Expander;
use std::collections::BTreeMap;

/// Predefined proxy arguments, usable without `ARG`. They do not affect results, so they are not part of the cache key.
const PROXIES: [&str; 10] = [
    "HTTP_PROXY",
    "http_proxy",
    "HTTPS_PROXY",
    "https_proxy",
    "FTP_PROXY",
    "ftp_proxy",
    "NO_PROXY",
    "no_proxy",
    "ALL_PROXY",
    "all_proxy",
];

/// Arguments of a build.
#[derive(Debug, Clone, Default)]
pub struct Arguments {
    /// `--build-arg`.
    overrides: BTreeMap<String, String>,
    /// Arguments declared before the first `FROM`, and the platform arguments.
    global: BTreeMap<String, String>,
    /// The Dockerfile's escape character.
    pub escape: char,
}

impl Arguments {
    /// `target` is the target platform, such as `linux/arm64`.
    pub fn new(overrides: BTreeMap<String, String>, target: &str, escape: char) -> Arguments {
        let mut global = BTreeMap::new();
        for (prefix, platform) in [("TARGET", target), ("BUILD", platform().as_str())] {
            let (os, architecture) = platform.split_once('/').unwrap_or((platform, ""));
            let parts = [("PLATFORM", platform), ("OS", os), ("ARCH", architecture), ("VARIANT", "")];
            global.extend(parts.map(|(part, value)| (format!("{prefix}{part}"), value.to_owned())));
        }
        for (name, value) in &mut global {
            *value = overrides.get(name).unwrap_or(value).clone();
        }
        Arguments { overrides, global, escape }
    }

    /// Sets `TARGETSTAGE`, the name of the stage to build.
    pub fn set_target_stage(&mut self, name: &str) {
        self.global.insert("TARGETSTAGE".into(), name.into());
    }

    /// Processes an instruction before the first `FROM`.
    ///
    /// # Errors
    /// Fails if it is not `ARG`, or if its default cannot be expanded.
    pub fn declare_global(&mut self, instruction: &Instruction) -> Result<()> {
        let Kind::Arg(list) = &instruction.kind else {
            let reason = "only ARG may appear before the first FROM, which sets the base image";
            return Err(Error::new(reason).at(&instruction.place));
        };
        for (name, default) in list {
            let value = self.value(name, default.as_deref(), &|name| self.global.get(name).cloned());
            if let Some(value) = value.map_err(|reason| Error::new(reason).at(&instruction.place))? {
                self.global.insert(name.clone(), value);
            }
        }
        Ok(())
    }

    /// The value of a declared argument: from `--build-arg`, else its default, else the global value.
    pub fn value(
        &self,
        name: &str,
        default: Option<&str>,
        lookup: &dyn Fn(&str) -> Option<String>,
    ) -> std::result::Result<Option<String>, String> {
        if let Some(value) = self.overrides.get(name) {
            return Ok(Some(value.clone()));
        }
        match default {
            Some(default) => Expander::new(self.escape, lookup).word(default).map(Some),
            None => Ok(self.global.get(name).cloned()),
        }
    }

    /// Expands global arguments in a `FROM` line.
    pub fn expand(&self, text: &str) -> std::result::Result<String, String> {
        Expander::new(self.escape, &|name| self.global.get(name).cloned()).word(text)
    }

    /// The proxy arguments that were passed. Each is set in both upper and lower case.
    pub fn proxies(&self) -> impl Iterator<Item = (&str, &str)> {
        PROXIES.iter().filter_map(|name| {
            let other_case =
                || self.overrides.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value);
            Some((*name, self.overrides.get(*name).or_else(other_case)?.as_str()))
        })
    }

    /// Arguments that were passed but never declared.
    pub fn unused<'a>(&'a self, instructions: &[Instruction]) -> Vec<&'a str> {
        let is_declared = |name: &str| {
            instructions.iter().any(|instruction| match &instruction.kind {
                Kind::Arg(list) => list.iter().any(|(declared, _)| declared == name),
                _ => false,
            })
        };
        let is_known = |name: &&str| {
            PROXIES.contains(name)
                || *name == "SOURCE_DATE_EPOCH"
                || self.global.contains_key(*name)
                || is_declared(name)
        };
        self.overrides.keys().map(String::as_str).filter(|name| !is_known(name)).collect()
    }
}

/// This machine's platform: `linux/amd64`.
pub fn platform() -> String {
    format!("linux/{}", skiff_runtime::image::architecture())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dockerfile::Dockerfile;

    #[test]
    fn global_arguments_are_declared_before_the_first_stage() {
        let build_args = BTreeMap::from([
            ("A".to_owned(), "given".to_owned()),
            ("X".into(), "1".into()),
            ("no_proxy".into(), "*".into()),
        ]);
        let mut arguments = Arguments::new(build_args, "linux/amd64", '\\');
        let file = Dockerfile::read("f", b"ARG A=1 B=$A C\nARG D=${B}-$TARGETARCH\nRUN x").unwrap();

        for instruction in &file.instructions[..2] {
            arguments.declare_global(instruction).unwrap();
        }

        let error = arguments.declare_global(&file.instructions[2]).unwrap_err().to_string();
        assert!(error.starts_with("f:3: only ARG"), "{error}");
        assert_eq!(arguments.expand("$A $B $C $D $TARGETPLATFORM").unwrap(), "given given  given-amd64 linux/amd64");
        assert_eq!(arguments.unused(&file.instructions), ["X"]);
        assert_eq!(arguments.proxies().collect::<Vec<_>>(), [("NO_PROXY", "*"), ("no_proxy", "*")]);

        // In a stage, `ARG` without a default inherits the global value.
        assert_eq!(arguments.value("B", None, &|_| None), Ok(Some("given".into())));
        assert_eq!(arguments.value("B", Some("own"), &|_| None), Ok(Some("own".into())));
        assert_eq!(arguments.value("C", None, &|_| None), Ok(None));
    }

    #[test]
    fn maps_supported_platforms_to_architectures() {
        let check = |platform: &str, expected| assert_eq!(architecture_of(platform).ok(), expected, "{platform}");
        check("local", Some(skiff_runtime::image::architecture()));
        check("linux/s390x", Some("s390x"));
        check("linux/arm64/v8", Some("arm64"));
        check("linux/x86_64", Some("amd64"));
        check("aarch64", Some("arm64"));
        check("linux/arm/v7", None);
        check("windows/amd64", None);
        check("linux/amd64,linux/arm64", None);
    }
}
