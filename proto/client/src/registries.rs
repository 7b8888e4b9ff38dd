//! Command-line flags for external image registries, shared by all commands that pull or push and forwarded to child
//! processes.

use anyhow::Context as _;
use skiff_runtime::ImageStore;
use skiff_runtime::image::CredentialProviders;
use std::path::PathBuf;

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
    /// Applies all flags to a store except [`RegistryArgs::insecure`], which is passed when it is opened.
    pub fn apply(&self, store: &ImageStore) -> anyhow::Result<()> {
        for (host, file) in &self.registry_ca {
            store.trust_for(host, file).with_context(|| format!("--registry-ca {host}"))?;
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

/// Registry flags for servers and agents, which cannot log in interactively.
#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
pub struct PullArgs {
    #[command(flatten)]
    pub hosts: RegistryArgs,
    /// Path to a kubelet CredentialProviderConfig file, or a directory of them
    #[arg(long, value_name = "PATH", value_parser = path, requires = "image_credential_provider_bin_dir", help_heading = "Images")]
    image_credential_provider_config: Option<PathBuf>,
    /// Directory of credential provider plugin binaries
    #[arg(long, value_name = "DIR", value_parser = path, requires = "image_credential_provider_config", help_heading = "Images")]
    image_credential_provider_bin_dir: Option<PathBuf>,
    /// Port for sharing image layers between nodes, the same on all nodes; 0 disables sharing on this node [default:
    /// 6445]
    #[arg(long, value_name = "PORT", help_heading = "Images")]
    layer_port: Option<u16>,
}

impl PullArgs {
    pub fn layer_port(&self) -> u16 {
        self.layer_port.unwrap_or(6445)
    }

    /// As [`RegistryArgs::apply`].
    pub fn apply(&self, store: &ImageStore) -> anyhow::Result<()> {
        if let Some((config, bin_dir)) = self.providers() {
            store.set_credential_providers(
                CredentialProviders::load(config, bin_dir).context("--image-credential-provider-config")?,
            );
        }
        self.hosts.apply(store)
    }

    /// Converts the flags back to arguments for a child process.
    pub fn arguments(&self) -> Vec<String> {
        let mut arguments = self.hosts.arguments();
        arguments.extend(self.layer_port.map(|port| format!("--layer-port={port}")));
        if let Some((config, bin_dir)) = self.providers() {
            arguments.push(format!("--image-credential-provider-config={}", config.display()));
            arguments.push(format!("--image-credential-provider-bin-dir={}", bin_dir.display()));
        }
        arguments
    }

    fn providers(&self) -> Option<(&PathBuf, &PathBuf)> {
        self.image_credential_provider_config.as_ref().zip(self.image_credential_provider_bin_dir.as_ref())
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
fn path(text: &str) -> Result<PathBuf, &'static str> {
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
