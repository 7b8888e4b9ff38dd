//! A server's file with the receivers and the ledger, for a start without a quorum.
//!
//! The store does not serve then: it applies the end of its log only once a leader confirms it, and lacks what this
//! server has sent since the quorum was lost. The file changes only when its content does.

use crate::ServerState;
use crate::state::features::Alerts;
use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use skiff_alerts::Ledger;
use skiff_store::Revision;
use std::io::ErrorKind::NotFound;
use std::path::PathBuf;
use std::sync::Arc;

const FILE: &str = "alerts.json";

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LocalCopy {
    /// As in the store, and so encrypted. Empty if there are none.
    pub receivers: Vec<u8>,
    /// The stored ledger.
    pub base: Ledger,
    /// The revision of the last change of `receivers` or `base`.
    pub revision: Revision,
    /// `base` with this server's changes.
    pub ledger: Ledger,
}

fn path(server: &ServerState) -> PathBuf {
    server.options.data_dir.join("server").join(FILE)
}

impl LocalCopy {
    pub async fn read(server: &ServerState) -> anyhow::Result<LocalCopy> {
        let path = path(server);
        let copy = match tokio::fs::read(&path).await {
            Err(error) if error.kind() == NotFound => return Ok(LocalCopy::default()),
            read => read.map_err(anyhow::Error::from).and_then(|bytes| Ok(skiff_json::from_slice(&bytes)?)),
        };
        copy.with_context(|| format!("reading {}", path.display()))
    }

    pub fn is_ahead_of_store(&self, server: &ServerState) -> bool {
        server.store.revision() < self.revision
    }

    /// A copy without receivers removes the file. This does not return while the disk hangs.
    pub async fn write(self, server: Arc<Alerts>) -> anyhow::Result<()> {
        let write = move || {
            if !self.receivers.is_empty() {
                return server.files.write_secret(FILE, &skiff_json::to_string(&self)?);
            }
            match std::fs::remove_file(path(&server)) {
                Err(error) if error.kind() == NotFound => Ok(()),
                removed => removed.with_context(|| format!("removing {FILE}")),
            }
        };
        tokio::task::spawn_blocking(write).await?
    }
}
