//! The destinations of `skiff build --output` and `-o`. Source: Docker's reference for `buildx build --output`.

use anyhow::{bail, ensure};
use std::collections::BTreeMap;
use std::path::PathBuf;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Only the local store, which gets every image.
    Store,
    /// An OCI archive, which `docker load` reads too.
    Archive(PathBuf),
    /// The image's files.
    Directory(PathBuf),
    /// The registry of each `-t` name.
    Registry,
}

impl Output {
    /// Parses `--output`, where a plain path is an archive unless it is a directory.
    pub fn file(text: &str) -> anyhow::Result<Output> {
        let is_directory = text.ends_with('/') || std::path::Path::new(text).is_dir();
        Output::parse(text, if is_directory { "local" } else { "oci" })
    }

    /// Parses `-o`, where a plain path is a directory, as in Docker.
    pub fn directory(text: &str) -> anyhow::Result<Output> {
        Output::parse(text, "local")
    }

    fn parse(text: &str, default: &str) -> anyhow::Result<Output> {
        let mut options: BTreeMap<_, _> =
            text.split(',').map(|option| option.split_once('=').unwrap_or((option, ""))).collect();
        if !options.contains_key("type") {
            options = [("type", default), ("dest", text)].into();
        }

        let kind = options.remove("type");
        let dest = options.remove("dest");
        let push = options.remove("push");
        if let Some(key) = options.keys().next() {
            bail!("the option {key:?} is not supported, only type, dest and push; name the image with -t");
        }
        ensure!(dest != Some("-"), "writing to stdout is not supported; name a file");

        Ok(match (kind.unwrap_or_default(), dest) {
            ("oci" | "docker", Some(path)) => Output::Archive(path.into()),
            ("local", Some(path)) => Output::Directory(path.into()),
            ("registry", None) => Output::Registry,
            ("image", None) if matches!(push, Some("true" | "1" | "")) => Output::Registry,
            ("docker" | "image" | "cacheonly", None) => Output::Store,
            _ => bail!("supported are type=oci, docker or local with dest=PATH, and type=docker, image or registry"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_destination_is_never_mistaken_for_a_file_name() {
        let check = |text: &str, expected: Option<Output>| assert_eq!(Output::file(text).ok(), expected, "{text}");
        check("a,b=c.tar", Some(Output::Archive("a,b=c.tar".into())));
        check("type=docker,dest=a.tar", Some(Output::Archive("a.tar".into())));
        check("dest=out,type=local", Some(Output::Directory("out".into())));
        check("out/", Some(Output::Directory("out/".into())));
        check("type=docker", Some(Output::Store));
        check("type=image,push=true", Some(Output::Registry));

        for bad in ["-", "type=tar,dest=a.tar", "type=local", "type=image,name=x"] {
            check(bad, None);
        }
        assert_eq!(Output::directory("out").unwrap(), Output::Directory("out".into()));
    }
}
