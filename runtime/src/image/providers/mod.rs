//! The kubelet's credential provider plugins: programs that know the machine's own passwords, which clouds change every few hours.
//!
//! Source: Kubernetes, "Kubelet CredentialProvider (v1)" and "Kubelet Configuration (v1)".

mod answers;
mod config;
mod pattern;
mod plugin;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::credentials::Credentials;
use super::name::ImageName;
use crate::error::{Context, Error, Result, on};
use plugin::Plugin;

/// A machine's plugins. Clones remember answers together.
#[derive(Clone, Default)]
pub struct Providers {
    plugins: Arc<[Plugin]>,
}

impl Providers {
    /// Reads a CredentialProviderConfig, or a folder of them, whose programs are in `bin_dir`.
    ///
    /// # Errors
    /// It cannot be read, breaks a rule, or names a program that is not there.
    pub fn load(config: &Path, bin_dir: &Path) -> Result<Providers> {
        let wrong =
            |file: &Path, why| Error::Invalid { what: "the configuration", value: file.display().to_string(), why };
        let mut plugins: Vec<Plugin> = Vec::new();
        for file in files(config)? {
            let text = fs::read_to_string(&file).context(on("read", &file))?;
            for provider in config::read(&text).map_err(|why| wrong(&file, why))? {
                if plugins.iter().any(|plugin| plugin.provider.name == provider.name) {
                    return Err(wrong(&file, format!("there is a provider {:?} already", provider.name)));
                }
                let program = bin_dir.join(&provider.name);
                if !fs::metadata(&program).is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0) {
                    return Err(wrong(&file, format!("there is no program {} that can be run", program.display())));
                }
                plugins.push(Plugin::new(provider, program));
            }
        }
        if plugins.is_empty() {
            return Err(wrong(config, "it names no provider".into()));
        }
        Ok(Providers { plugins: plugins.into() })
    }

    /// The passwords of all that are for an image. Of those that fail a word is added to `notes`: the image may need none.
    pub(super) async fn credentials(&self, image: &ImageName, notes: &mut String) -> Vec<Credentials> {
        let mut found = Vec::new();
        for plugin in self.plugins.iter() {
            if plugin.provider.match_images.iter().any(|images| pattern::covers(images, &image.family())) {
                match plugin.credentials(image).await {
                    Ok(more) => found.extend(more),
                    Err(why) => *notes += &format!(" (the credential provider {}: {why})", plugin.provider.name),
                }
            }
        }
        found
    }
}

/// A file itself; of a folder, those in YAML or JSON by name.
fn files(path: &Path) -> Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files: Vec<_> = fs::read_dir(path).context(on("list", path))?.flatten().map(|entry| entry.path()).collect();
    files.retain(|file| file.extension().is_some_and(|end| end == "yaml" || end == "yml" || end == "json"));
    files.sort();
    Ok(files)
}
