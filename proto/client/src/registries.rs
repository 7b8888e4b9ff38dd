//! The flags about other people's registries: the same for every command that pulls or pushes, and handed on by those that start others.

use anyhow::Context as _;
use skiff_runtime::ImageStore;
use skiff_runtime::image::Providers;
use std::path::PathBuf;

/// How registries are reached.
#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
pub struct RegistryArgs {
    /// A registry to speak to without TLS
    #[arg(long = "insecure-registry", value_name = "HOST[:PORT]", value_parser = host, help_heading = "Images")]
    pub insecure: Vec<String>,
    /// The certificate (PEM) of who signs for a registry, beside /etc/skiff/registries/HOST[:PORT]/ca.crt
    #[arg(long, value_name = "HOST[:PORT]=FILE", value_parser = authority, help_heading = "Images")]
    registry_ca: Vec<(String, PathBuf)>,
}

impl RegistryArgs {
    /// Tells a store all but [`RegistryArgs::insecure`], with which it was opened.
    pub fn apply(&self, store: &ImageStore) -> anyhow::Result<()> {
        for (host, file) in &self.registry_ca {
            store.trust_for(host, file).with_context(|| format!("--registry-ca {host}"))?;
        }
        Ok(())
    }

    /// The same flags, for another process.
    pub fn arguments(&self) -> Vec<String> {
        let insecure = self.insecure.iter().map(|host| format!("--insecure-registry={host}"));
        let signed = self.registry_ca.iter().map(|(host, file)| format!("--registry-ca={host}={}", file.display()));
        insecure.chain(signed).collect()
    }
}

/// The same for servers and agents, at which nobody sits who could sign in.
#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
pub struct PullArgs {
    #[command(flatten)]
    pub hosts: RegistryArgs,
    /// A kubelet's CredentialProviderConfig, or a folder of them: plugins that know registries' passwords
    #[arg(long, value_name = "PATH", value_parser = path, requires = "image_credential_provider_bin_dir", help_heading = "Images")]
    image_credential_provider_config: Option<PathBuf>,
    /// Where those plugins are
    #[arg(long, value_name = "DIR", value_parser = path, requires = "image_credential_provider_config", help_heading = "Images")]
    image_credential_provider_bin_dir: Option<PathBuf>,
    /// Where nodes give each other layers of images, the same on all; 0: this one neither gives nor asks [default: 6445]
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
            store.sign_in_by(Providers::load(config, bin_dir).context("--image-credential-provider-config")?);
        }
        self.hosts.apply(store)
    }

    /// The same flags, for another process.
    pub fn arguments(&self) -> Vec<String> {
        let mut all = self.hosts.arguments();
        all.extend(self.layer_port.map(|port| format!("--layer-port={port}")));
        if let Some((config, bin_dir)) = self.providers() {
            all.push(format!("--image-credential-provider-config={}", config.display()));
            all.push(format!("--image-credential-provider-bin-dir={}", bin_dir.display()));
        }
        all
    }

    fn providers(&self) -> Option<(&PathBuf, &PathBuf)> {
        self.image_credential_provider_config.as_ref().zip(self.image_credential_provider_bin_dir.as_ref())
    }
}

/// What would never be an image's registry is refused, or it would be without effect and nobody would know why.
fn host(text: &str) -> Result<String, &'static str> {
    match text.is_empty() || text.contains('/') {
        true => Err("write the registry as an image's name has it: HOST or HOST:PORT"),
        false => Ok(text.to_owned()),
    }
}

fn authority(text: &str) -> Result<(String, PathBuf), &'static str> {
    let (registry, file) = text.split_once('=').ok_or("write the registry, =, and the file")?;
    Ok((host(registry)?, path(file)?))
}

/// In full: who it is handed on to may work elsewhere.
fn path(text: &str) -> Result<PathBuf, &'static str> {
    std::path::absolute(text).map_err(|_| "it names no file")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn authorities_by_flag() {
        let check = |text: &str, expect: Option<(&str, &str)>| {
            assert_eq!(authority(text).ok(), expect.map(|(host, file)| (host.into(), file.into())), "{text}");
        };
        check("r.example:5000=/a=b.crt", Some(("r.example:5000", "/a=b.crt")));
        check("/ca.crt", None);
        check("https://r.example=/ca.crt", None);
        check("r.example=", None);
    }
}
