//! Image pull entry points: the order in which mirrors, the registry and credentials are tried. Mirrors come first, and
//! receive only their own credentials.

use super::advice::{Attempt, explain};
use super::distribution::{RegistryError, Repository};
use super::fetch::Fetch;
use super::hosts::Endpoint;
use crate::error::{Error, Result};
use crate::image::auth::credentials::Credentials;
use crate::image::auth::providers::CredentialProviders;
use crate::image::blocking;
use crate::image::digest::Digest;
use crate::image::name::ImageName;
use crate::image::progress::PullProgress;
use crate::image::store::content::ImageStore;
use crate::image::store::disk_space::explain_disk_full;
use crate::image::store::index::{ImageRecord, PullAccess};
use std::path::{Path, PathBuf};

/// The reason one endpoint did not provide an image.
struct Failure {
    reason: String,
    not_found: bool,
}

impl ImageStore {
    /// Sets a registry configuration directory in addition to `/etc/skiff/registries`: `DIR/HOST[:PORT]/ca.crt` (PEM)
    /// and `DIR/HOST[:PORT]/mirrors`.
    pub fn trust(&self, dir: PathBuf) {
        self.hosts().dir = Some(dir);
    }

    /// Trusts the CA certificates in a PEM file for one registry (`host` or `host:port`).
    ///
    /// # Errors
    /// The file cannot be read, or holds no certificate.
    pub fn trust_for(&self, registry: &str, file: &Path) -> Result<()> {
        self.hosts().trust(registry, file)
    }

    /// Uses these plugins for pulls without credentials. They belong to the machine, so every pod on it may use the
    /// resulting images.
    pub fn set_credential_providers(&self, providers: CredentialProviders) {
        self.hosts().providers = providers;
    }

    /// Pulls and unpacks an image for this machine's architecture, skipping content that is already stored.
    pub async fn pull(&self, image: &str, credentials: Option<&Credentials>) -> Result<ImageRecord> {
        self.pull_with_progress(image, credentials, &|_| {}).await
    }

    /// Like [`ImageStore::pull`], with a progress callback.
    pub async fn pull_with_progress(
        &self,
        image: &str,
        credentials: Option<&Credentials>,
        report: &(dyn Fn(PullProgress) + Sync),
    ) -> Result<ImageRecord> {
        let name = ImageName::parse(image)?;
        let writing = self.writing();
        let fetch = Fetch { store: self, name: &name, unpacked: true, report };
        let digest = self.pull_from_any(&fetch, credentials).await?;

        let store = self.clone();
        let access = PullAccess {
            public: credentials.is_none(),
            credentials: credentials.iter().map(|credentials| credentials.digest()).collect(),
        };
        blocking(move || {
            // This task continues even if the caller is cancelled.
            let _writing = writing;
            let pulled = [(name.family(), access)].into();
            // The registry has not confirmed a tag beside a digest, so other pods must not get this image for it.
            let name = if name.digest.is_some() { ImageName { tag: None, ..name } } else { name };
            store.add_pulled(&digest, &[name], pulled)
        })
        .await
    }

    /// Pulls an image for this machine's architecture without unpacking it, and returns its manifest digest. Hold
    /// [`ImageStore::writing`] until something refers to it.
    pub async fn pull_packed(
        &self,
        name: &ImageName,
        credentials: Option<&Credentials>,
        report: &(dyn Fn(PullProgress) + Sync),
    ) -> Result<Digest> {
        let _writing = self.writing();
        self.pull_from_any(&Fetch { store: self, name, unpacked: false, report }, credentials).await
    }

    async fn pull_from_any(&self, fetch: &Fetch<'_>, credentials: Option<&Credentials>) -> Result<Digest> {
        let hosts = self.hosts().clone();
        let name = fetch.name;
        let mut notes = String::new();
        for mirror in hosts.mirrors(name)? {
            match pull_from(fetch, &mirror, hosts.password_of(&mirror)?.as_ref()).await? {
                Ok(manifest) => return Ok(manifest),
                Err(Failure { reason, .. }) => {
                    tracing::info!(mirror = mirror.host, "cannot pull {name} from a mirror: {reason}");
                    notes += &format!(" (the mirror {}: {reason})", mirror.host);
                }
            }
        }

        let origin = hosts.origin(name)?;
        let passwords = match credentials {
            Some(credentials) => vec![credentials.clone()],
            None => hosts.providers.credentials(name, &mut notes).await,
        };

        let mut fetched = pull_from(fetch, &origin, passwords.first()).await?;
        for password in passwords.iter().skip(1) {
            if fetched.is_err() {
                fetched = pull_from(fetch, &origin, Some(password)).await?.or(fetched);
            }
        }

        fetched.map_err(|Failure { reason, not_found }| Error::Pull {
            image: name.to_string(),
            reason: reason + &notes,
            not_found,
        })
    }
}

/// Pulls from one endpoint. A full disk is the outer error, because trying another endpoint cannot help.
async fn pull_from(
    fetch: &Fetch<'_>,
    endpoint: &Endpoint,
    credentials: Option<&Credentials>,
) -> Result<std::result::Result<Digest, Failure>> {
    let fetched = async { fetch.from(&Repository::new(endpoint, credentials.cloned())?).await };
    let attempt = Attempt { registry: &endpoint.host, with_password: credentials.is_some(), pushing: false };
    Ok(match fetched.await {
        Ok(manifest) => Ok(manifest),
        Err(RegistryError::Store(error)) if error.is_disk_full() => {
            return Err(explain_disk_full(error, fetch.store.dir()));
        }
        Err(RegistryError::Store(error)) => Err(Failure { reason: error.to_string(), not_found: false }),
        Err(error) => Err(Failure { reason: explain(attempt, &error), not_found: error.is_not_found() }),
    })
}
