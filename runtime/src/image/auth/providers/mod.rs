//! Kubelet credential provider plugins: programs that supply the machine's registry credentials, which clouds rotate
//! every few hours.
//!
//! Source: Kubernetes, "Kubelet CredentialProvider (v1)" and "Kubelet Configuration (v1)".

mod config;
mod plugin;
mod response;

use crate::error::{Context, Error, Result, on};
use plugin::Plugin;
use skiff_oci::Credentials;
use skiff_oci::ImageName;
use skiff_oci::auth::pattern;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A machine's plugins. Clones share the response cache.
#[derive(Clone, Default)]
pub struct CredentialProviders {
    plugins: Arc<[Plugin]>,
}

impl CredentialProviders {
    /// Reads a CredentialProviderConfig, or a directory of them, whose programs are in `bin_dir`.
    ///
    /// # Errors
    /// It is unreadable or invalid, or names a missing program.
    pub fn load(config: &Path, bin_dir: &Path) -> Result<CredentialProviders> {
        let invalid = |file: &Path, reason| Error::Invalid {
            what: "the configuration",
            value: file.display().to_string(),
            reason,
        };

        let mut plugins: Vec<Plugin> = Vec::new();
        for file in files(config)? {
            let text = fs::read_to_string(&file).context(on("read", &file))?;
            for provider in config::read(&text).map_err(|reason| invalid(&file, reason))? {
                if plugins.iter().any(|plugin| plugin.provider.name == provider.name) {
                    return Err(invalid(&file, format!("duplicate provider {:?}", provider.name)));
                }

                let program = bin_dir.join(&provider.name);
                if !is_executable(&program) {
                    return Err(invalid(&file, format!("there is no program {} that can be run", program.display())));
                }
                plugins.push(Plugin::new(provider, program));
            }
        }

        if plugins.is_empty() {
            return Err(invalid(config, "it names no provider".into()));
        }
        Ok(CredentialProviders { plugins: plugins.into() })
    }

    /// Credentials from all plugins that match an image. Failures are only appended to `notes`, because the image may
    /// need no credentials.
    pub(in crate::image) async fn credentials(&self, image: &ImageName, notes: &mut String) -> Vec<Credentials> {
        let mut matching = Vec::new();
        for plugin in self.plugins.iter() {
            if plugin.provider.match_images.iter().any(|images| pattern::covers(images, &image.family())) {
                match plugin.credentials(image).await {
                    Ok(credentials) => matching.extend(credentials),
                    Err(reason) => *notes += &format!(" (the credential provider {}: {reason})", plugin.provider.name),
                }
            }
        }
        matching
    }
}

fn is_executable(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
}

/// The file itself, or a directory's YAML and JSON files sorted by name.
fn files(path: &Path) -> Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files: Vec<_> = fs::read_dir(path).context(on("list", path))?.flatten().map(|entry| entry.path()).collect();
    files.retain(|file| {
        file.extension().is_some_and(|extension| extension == "yaml" || extension == "yml" || extension == "json")
    });
    files.sort();
    Ok(files)
}
