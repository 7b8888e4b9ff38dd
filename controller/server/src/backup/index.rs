//! This server's index of what its backups contain, from which retention finds the last copies.

use crate::ServerState;
use crate::state::features::Backups;
use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use skiff_backup::{Census, Inventories, Protected, Series, Stored, Summary, VolumeCopy};
use skiff_routes::backup::{Failure, IMAGES, Loss};
use skiff_runtime::durable;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// Held while the index or the backups change. Backups also share the name of their unfinished file.
pub(super) static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Index {
    pub protected: Protected,
    pub folder: Inventories,
    pub bucket: Inventories,
    /// The volumes and folders whose last attempted copy is not a good one, and the images.
    pub failed_copies: BTreeMap<String, Failure>,
    /// By the location of their folder or bucket, and their path.
    pub repositories: BTreeMap<String, BTreeMap<String, RepositoryRecord>>,
}

/// A repository that this server has written to. Only the snapshots listed here are ever deleted.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct RepositoryRecord {
    /// The node that has its password, or `None` if this server has.
    pub node: Option<String>,
    /// What the password was derived for.
    pub scope: String,
    /// The ID of each snapshot with the name of its backup, oldest first.
    pub snapshots: Vec<(String, String)>,
    /// The backup that failed to complete a snapshot. Its packs are kept for the next one.
    pub interrupted: Option<String>,
    pub needs_prune: bool,
    /// The last pack that was read back.
    pub checked_until: String,
    /// What it holds, as a user knows it.
    pub content: String,
    /// The files that this server has left in it.
    pub census: Census,
    /// Its files have changed otherwise, so `lost` may be outdated.
    pub is_suspect: bool,
    pub has_lost_packs: bool,
    /// The snapshots that no longer restore, and when the latest of them was found.
    pub lost: BTreeSet<String>,
    pub lost_at: jiff::Timestamp,
}

/// The file is hidden, so that no release copies it into a backup.
fn path(server: &ServerState) -> PathBuf {
    server.options.data_dir.join("server/.backup-index.json")
}

impl Index {
    pub fn load(server: &Backups) -> anyhow::Result<Index> {
        let path = path(server);
        let text = durable::read(&path).with_context(|| format!("reading {}", path.display()))?;

        Ok(skiff_json::from_str(text.as_deref().unwrap_or("{}")).unwrap_or_else(|error| {
            tracing::warn!("{} is damaged ({error}); the content of earlier backups counts as unknown", path.display());
            Index::default()
        }))
    }

    pub fn save(&self, server: &Backups) -> anyhow::Result<()> {
        let path = path(server);
        durable::write(&path, &skiff_json::to_vec(self)?).with_context(|| format!("writing {}", path.display()))
    }

    /// What the backups that still exist have lost.
    pub fn losses(&self) -> Vec<Loss> {
        let exists = |backup: &String| self.folder.contains_key(backup) || self.bucket.contains_key(backup);
        let mut losses = Vec::new();

        for (place, records) in &self.repositories {
            for (path, record) in records {
                let lost = record.snapshots.iter().filter(|(id, backup)| record.lost.contains(id) && exists(backup));
                let backups = lost.map(|(_, backup)| backup.clone()).collect();
                let content = if record.content.is_empty() { path } else { &record.content };
                losses.push(Loss { found: record.lost_at, content: content.clone(), place: place.clone(), backups });
            }
        }

        losses.retain(|loss| !loss.backups.is_empty());
        losses
    }

    /// Replaces the failures with those of a new backup.
    pub fn note_failures(&mut self, summary: &Summary) {
        let failed = summary.data().filter_map(|volume| match &volume.copy {
            VolumeCopy::Failed(reason) => Some((volume.name.as_str(), reason.as_str())),
            VolumeCopy::WhileInUse => {
                Some((&volume.name, "its copy is not consistent; see the event BackupInconsistent"))
            }
            _ => None,
        });

        let now = jiff::Timestamp::now();
        let failure = |(name, reason): (&str, &str)| {
            (name.into(), Failure::after(self.failed_copies.get(name), now, reason.into()))
        };
        self.failed_copies =
            failed.chain(summary.image_error.as_deref().map(|error| (IMAGES, error))).map(failure).collect();
    }

    /// Returns the backups to delete from the folder or the bucket, and notes the held ones in the server's status.
    pub fn expired<'s>(
        &self,
        server: &Backups,
        series: &Series,
        listed: &'s [Stored],
        inventories: &Inventories,
        latest: &str,
    ) -> Vec<&'s Stored> {
        let keep = server.options.backup.retention.max(1);
        let backups = series.newest_first(listed, latest);
        let held = self.protected.held(&backups, inventories, keep);

        server.backups.send_modify(|status| {
            for backup in &backups {
                let was_held = status.held.remove(&backup.location).is_some();
                let Some(items) = held.get(backup.name()) else { continue };
                let suffix = if items.len() > 1 { format!(" and {} more", items.len() - 1) } else { String::new() };
                let first = inventories.get(backup.name()).map(|inventory| inventory.describe(&items[0]));
                let items = format!("{}{suffix}", first.as_ref().unwrap_or(&items[0]));
                if !was_held {
                    tracing::info!("keeping the expired backup {} for the last good copy of {items}", backup.location);
                }
                status.held.insert(backup.location.clone(), items);
            }
        });
        backups.into_iter().skip(keep).filter(|backup| !held.contains_key(backup.name())).collect()
    }
}
