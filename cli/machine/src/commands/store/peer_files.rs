//! Peer TLS certificate files of a store member, reloaded when they change.

use anyhow::Context as _;
use skiff_store::{PeerPem, PeerTls};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Polling interval; each check reads three small files.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub struct PeerFiles {
    pub ca: PathBuf,
    pub certificate: PathBuf,
    pub key: PathBuf,
}

pub fn pem(file: &Path) -> anyhow::Result<String> {
    std::fs::read_to_string(file).with_context(|| format!("reading {}", file.display()))
}

impl PeerFiles {
    pub fn read(&self) -> anyhow::Result<PeerPem> {
        Ok(PeerPem { ca: pem(&self.ca)?, certificate: pem(&self.certificate)?, key: pem(&self.key)? })
    }

    /// Reloads the files when they change. An invalid change is logged once, since it may be partially written.
    pub async fn watch_for_changes(self, tls: PeerTls, mut current: PeerPem) {
        let mut logged_problem = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let reloaded = self.read().and_then(|latest| {
                if latest == current {
                    return Ok(None);
                }
                tls.replace(&latest)?;
                Ok(Some(latest))
            });

            match reloaded {
                Ok(None) => logged_problem = None,
                Ok(Some(latest)) => {
                    tracing::info!("reloaded the peer certificate from {}", self.certificate.display());
                    current = latest;
                    logged_problem = None;
                }
                Err(error) => {
                    let problem = format!("{error:#}");
                    if logged_problem.as_ref() != Some(&problem) {
                        tracing::warn!("the peer certificate has changed and cannot be loaded, retrying: {problem}");
                        logged_problem = Some(problem);
                    }
                }
            }
        }
    }
}
