//! Command-line flags for external image registries, shared by all commands that pull or push and forwarded to child
//! processes.

use anyhow::Context as _;
use std::path::{Path, PathBuf};

/// Registry connection flags.
#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
pub struct RegistryArgs {
    /// Registry to access without TLS
    #[arg(long = "insecure-registry", value_name = "HOST[:PORT]", value_parser = host, help_heading = "Images")]
    pub insecure: Vec<String>,
    /// CA certificate (PEM) to trust for a registry, in addition to /etc/skiff/registries/HOST[:PORT]/ca.crt
    #[arg(long, value_name = "HOST[:PORT]=FILE", value_parser = parse_registry_ca, help_heading = "Images")]
    registry_ca: Vec<(String, PathBuf)>,
}

impl RegistryArgs {
    /// Passes each registry of `--registry-ca` and its file to `trust`.
    pub fn add_cas(&self, mut trust: impl FnMut(&str, &Path) -> anyhow::Result<()>) -> anyhow::Result<()> {
        for (host, file) in &self.registry_ca {
            trust(host, file).with_context(|| format!("--registry-ca {host}"))?;
        }
        Ok(())
    }

    /// Converts the flags back to arguments for a child process.
    pub fn arguments(&self) -> Vec<String> {
        let insecure = self.insecure.iter().map(|host| format!("--insecure-registry={host}"));
        let with_ca = self.registry_ca.iter().map(|(host, file)| format!("--registry-ca={host}={}", file.display()));
        insecure.chain(with_ca).collect()
    }
}

/// Rejects a value that could never match an image's registry, which would otherwise be silently ignored.
fn host(text: &str) -> Result<String, &'static str> {
    if text.is_empty() || text.contains('/') {
        Err("expected the registry as it appears in image names: HOST or HOST:PORT")
    } else {
        Ok(text.to_owned())
    }
}

fn parse_registry_ca(text: &str) -> Result<(String, PathBuf), &'static str> {
    let (registry, file) = text.split_once('=').ok_or("expected HOST[:PORT]=FILE")?;
    Ok((host(registry)?, path(file)?))
}

/// Resolves to an absolute path, because a child process may have another working directory.
pub fn path(text: &str) -> Result<PathBuf, &'static str> {
    std::path::absolute(text).map_err(|_| "invalid file path")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_registry_ca_flag() {
        for (text, expected) in [
            ("r.example:5000=/a=b.crt", Some(("r.example:5000", "/a=b.crt"))),
            ("/ca.crt", None),
            ("https://r.example=/ca.crt", None),
            ("r.example=", None),
        ] {
            assert_eq!(parse_registry_ca(text).ok(), expected.map(|(host, file)| (host.into(), file.into())), "{text}");
        }
    }
}
