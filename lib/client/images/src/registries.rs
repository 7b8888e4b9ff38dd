//! Applies the flags for external registries to an image store.

use anyhow::Context as _;
use skiff_client::registries::{RegistryArgs, path};
use skiff_runtime::ImageStore;
use skiff_runtime::image::CredentialProviders;
use std::path::PathBuf;

/// Applies all flags to a store except [`RegistryArgs::insecure`], which is passed when it is opened.
pub fn apply(flags: &RegistryArgs, store: &ImageStore) -> anyhow::Result<()> {
    flags.add_cas(|host, file| Ok(store.trust_for(host, file)?))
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

    /// As [`apply`].
    pub fn apply(&self, store: &ImageStore) -> anyhow::Result<()> {
        if let Some((config, bin_dir)) = self.providers() {
            store.set_credential_providers(
                CredentialProviders::load(config, bin_dir).context("--image-credential-provider-config")?,
            );
        }
        apply(&self.hosts, store)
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
