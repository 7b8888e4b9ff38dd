//! Pulling an image: who is asked for it, in which order, and with which password. Mirrors come first, and see their own passwords only.

use std::path::{Path, PathBuf};

use super::advice::{Attempt, told};
use super::blocking;
use super::credentials::Credentials;
use super::digest::Digest;
use super::distribution::{Fault, Repository};
use super::fetch::Fetch;
use super::hosts::Endpoint;
use super::index::{Access, ImageRecord};
use super::name::ImageName;
use super::progress::Progress;
use super::providers::Providers;
use super::room::explained;
use super::store::ImageStore;
use crate::error::{Error, Result};

/// Why one who was asked did not give an image.
struct Failure {
    why: String,
    not_found: bool,
}

impl ImageStore {
    /// Where registries have their folders, beside `/etc/skiff/registries`: `DIR/HOST[:PORT]/ca.crt` (PEM) and `DIR/HOST[:PORT]/mirrors`.
    pub fn trust(&self, dir: PathBuf) {
        self.hosts().dir = Some(dir);
    }

    /// Trusts the authorities in a file (PEM) for one registry (`host` or `host:port`).
    ///
    /// # Errors
    /// The file cannot be read, or holds no certificate.
    pub fn trust_for(&self, registry: &str, file: &Path) -> Result<()> {
        self.hosts().trust(registry, file)
    }

    /// Lets pulls without credentials try those of these plugins. They are the machine's, so what they bring is open to every pod on it.
    pub fn sign_in_by(&self, providers: Providers) {
        self.hosts().providers = providers;
    }

    /// Fetches an image for this machine's architecture and takes it in. What is here is not fetched again.
    pub async fn pull(&self, image: &str, credentials: Option<&Credentials>) -> Result<ImageRecord> {
        self.pull_telling(image, credentials, &|_| {}).await
    }

    /// The same; `tell` hears of every piece that comes.
    pub async fn pull_telling(
        &self,
        image: &str,
        credentials: Option<&Credentials>,
        tell: &(dyn Fn(Progress) + Sync),
    ) -> Result<ImageRecord> {
        let (name, writing) = (ImageName::parse(image)?, self.writing());
        let fetch = Fetch { store: self, name: &name, unpacked: true, tell };
        let digest = self.ask_around(&fetch, credentials).await?;
        let store = self.clone();
        let access = Access {
            public: credentials.is_none(),
            credentials: credentials.iter().map(|credentials| credentials.digest()).collect(),
        };
        blocking(move || {
            // It goes on when nobody waits for it any more.
            let _writing = writing;
            let pulled = [(name.family(), access)].into();
            store.add_pulled(&digest, &[name], pulled)
        })
        .await
    }

    /// Fetches an image for this machine's architecture and leaves it packed; its manifest. `tell` hears of every piece that comes. Hold
    /// [`ImageStore::writing`] until something refers to it.
    pub async fn pull_packed(
        &self,
        name: &ImageName,
        credentials: Option<&Credentials>,
        tell: &(dyn Fn(Progress) + Sync),
    ) -> Result<Digest> {
        let _writing = self.writing();
        self.ask_around(&Fetch { store: self, name, unpacked: false, tell }, credentials).await
    }

    async fn ask_around(&self, fetch: &Fetch<'_>, credentials: Option<&Credentials>) -> Result<Digest> {
        let (hosts, name) = (self.hosts().clone(), fetch.name);
        let mut notes = String::new();
        for mirror in hosts.mirrors(name)? {
            match ask(fetch, &mirror, hosts.password_of(&mirror)?.as_ref()).await? {
                Ok(manifest) => return Ok(manifest),
                Err(Failure { why, .. }) => {
                    tracing::info!(mirror = mirror.host, "a mirror does not give {name}: {why}");
                    notes += &format!(" (the mirror {}: {why})", mirror.host);
                }
            }
        }
        let origin = hosts.origin(name)?;
        let passwords = match credentials {
            Some(own) => vec![own.clone()],
            None => hosts.providers.credentials(name, &mut notes).await,
        };
        let mut fetched = ask(fetch, &origin, passwords.first()).await?;
        for password in passwords.iter().skip(1) {
            if fetched.is_err() {
                fetched = ask(fetch, &origin, Some(password)).await?.or(fetched);
            }
        }
        fetched.map_err(|Failure { why, not_found }| Error::Pull {
            image: name.to_string(),
            why: why + &notes,
            not_found,
        })
    }
}

/// A full disk is an error: it is of no use to ask anybody else then.
async fn ask(
    fetch: &Fetch<'_>,
    at: &Endpoint,
    credentials: Option<&Credentials>,
) -> Result<std::result::Result<Digest, Failure>> {
    let fetched = async { fetch.from(&Repository::new(at, credentials.cloned())?).await };
    let attempt = Attempt { registry: &at.host, with_password: credentials.is_some(), pushing: false };
    Ok(match fetched.await {
        Ok(manifest) => Ok(manifest),
        Err(Fault::Store(error)) if error.is_disk_full() => return Err(explained(error, fetch.store.dir())),
        Err(Fault::Store(error)) => Err(Failure { why: error.to_string(), not_found: false }),
        Err(fault) => Err(Failure { why: told(attempt, &fault), not_found: fault.is_not_found() }),
    })
}
