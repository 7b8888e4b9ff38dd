//! Removes overwritten and deleted values from a member's files.
//!
//! No file is edited. The member takes its routine steps early: it compacts, starts a log segment, takes a snapshot,
//! and removes the files that the durable snapshot covers.

use crate::disk::log;
use crate::error::Error;
use crate::raft::replica::Input;
use crate::serving::store::Store;
use crate::snapshots::file as snapshot;
use crate::types::Revision;
use std::time::Duration;

/// The time that each attempt gets to finish in the background.
const PAUSES_SECONDS: [u64; 6] = [1, 2, 4, 8, 16, 32];

#[derive(Debug, thiserror::Error)]
pub enum PurgeError {
    #[error("compacting the history: {0}")]
    Compact(#[from] Error),
    #[error("listing the store's files: {0}")]
    List(#[from] std::io::Error),
    #[error("the store's old files are still needed; check that its disk has space for a snapshot")]
    Unfinished,
}

impl Store {
    /// Compacts the group's history before `revision`, and returns once no file of this member contains it.
    pub async fn purge(&self, revision: Revision) -> Result<(), PurgeError> {
        let shared = self.shared();
        let mut old_files: Option<Vec<String>> = None;

        for pause in PAUSES_SECONDS {
            // Even a rejected compaction adds a log entry, without which there would be no new snapshot.
            match self.compact(revision, true).await {
                Ok(()) | Err(Error::Compacted { .. }) => {}
                Err(error) => return Err(error.into()),
            }

            if self.has_swept(revision) {
                old_files.get_or_insert(self.data_files()?);
                shared.input(Input::ReplaceFiles);
            }
            tokio::time::sleep(Duration::from_secs(pause)).await;

            let files = self.data_files()?;
            if old_files.as_ref().is_some_and(|old| old.iter().all(|name| !files.contains(name))) {
                return Ok(());
            }
        }
        Err(PurgeError::Unfinished)
    }

    /// A snapshot includes compacted versions until they are swept.
    fn has_swept(&self, revision: Revision) -> bool {
        let machine = self.shared().read_machine();
        machine.kv.compacted() >= revision && machine.kv.swept()
    }

    fn data_files(&self) -> std::io::Result<Vec<String>> {
        let mut names = self.shared().disk.list()?;
        names.retain(|name| name.starts_with(log::PREFIX) || name.starts_with(snapshot::PREFIX));
        Ok(names)
    }
}
