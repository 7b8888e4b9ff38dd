//! Finds the lost and damaged files of repositories, and the backups that no longer restore because of them.

use super::index::RepositoryRecord;
use super::{data, event, node_job};
use crate::ServerState;
use crate::state::features::Backups;
use jiff::Timestamp;
use skiff_backup::{Census, CheckedStorage, Place};
use skiff_restic::{PACKS, Password, Repository, SNAPSHOTS, Storage as _};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

/// Decides the share of a repository that a server without a schedule reads back.
const MANUAL_INTERVAL: Duration = Duration::from_secs(86_400);

/// The time between two backups, for the share that each reads back.
pub(super) fn interval(server: &ServerState) -> Duration {
    server.options.backup.interval.map_or(MANUAL_INTERVAL, |interval| interval.unsigned_abs())
}

/// One repository of this server. Its methods block.
pub(super) struct Inspection<'a> {
    pub server: &'a Arc<Backups>,
    pub place: &'a Place,
    pub path: &'a str,
}

impl Inspection<'_> {
    /// Compares the files with those that this server has left there.
    pub fn compare(&self, found: Census, record: &mut RepositoryRecord) {
        self.report(&record.census.shrunk(&found), record);
        record.is_suspect |= record.census != found;
        record.census = found;
    }

    /// `faulty` are the files or the parts of the repository that were lost or damaged.
    pub fn report(&self, faulty: &[String], record: &mut RepositoryRecord) {
        let Some(first) = faulty.first() else { return };
        record.is_suspect = true;
        record.has_lost_packs |= faulty.iter().any(|path| path.starts_with(PACKS));

        let others = if faulty.len() > 1 { format!(" and {} more", faulty.len() - 1) } else { String::new() };
        let message = format!(
            "the repository {} had lost or damaged files ({first}{others}); check the storage of {}. `skiff status` \
             reports the earlier backups that needed them",
            self.path,
            self.place.location()
        );
        Handle::current().block_on(event::warn(self.server, "BackupDamaged", &message));
    }

    /// Reads back a repository that the last backup did not add to, such as that of a deleted volume.
    pub fn read_idle(&self, storage: &CheckedStorage, record: &mut RepositoryRecord) -> anyhow::Result<()> {
        let password = if self.is_node_down(record) { None } else { self.password(record)? };
        let metadata = storage.check_metadata(password.as_ref())?;
        self.report(&metadata, record);
        // A prune also rebuilds what is missing.
        record.needs_prune |= metadata.iter().any(|path| !path.starts_with(SNAPSHOTS));

        let result = storage.read_back(&record.checked_until, interval(self.server), &|| Ok(()))?;
        self.report(&result.faulty, record);
        record.checked_until = result.cursor;
        Ok(())
    }

    /// Finds out which snapshots of a suspect repository no longer restore.
    pub fn assess(&self, storage: &Arc<CheckedStorage>, record: &mut RepositoryRecord) -> anyhow::Result<()> {
        if !record.is_suspect {
            return Ok(());
        }

        // A backup names only the last of its attempts.
        let by_backup: BTreeMap<_, _> = record.snapshots.iter().map(|(id, backup)| (backup, id.as_str())).collect();
        let ids: Vec<&str> = by_backup.into_values().collect();
        let is_node_down = self.is_node_down(record);
        let password = if is_node_down { None } else { self.password(record)? };

        let lost: BTreeSet<String> = match &password {
            Some(password) => Repository::new(storage.clone(), password.clone()).incomplete(&ids)?,
            // Without the password, any snapshot may have needed a lost pack.
            None => {
                let listed = storage.list(SNAPSHOTS)?;
                let is_lost = |id: &&str| record.has_lost_packs || !listed.iter().any(|(name, _)| name == id);
                ids.into_iter().filter(is_lost).map(String::from).collect()
            }
        };

        if !lost.is_subset(&record.lost) {
            record.lost_at = Timestamp::now();
        }
        record.has_lost_packs &= !lost.is_empty();
        record.lost = lost;
        record.is_suspect = is_node_down;
        Ok(())
    }

    /// `None` if no machine of the cluster has it any more.
    pub fn password(&self, record: &RepositoryRecord) -> anyhow::Result<Option<Password>> {
        let has_left = |node: &String| self.server.view.read().nodes.get(&skiff_view::Key::new("", node)).is_none();
        if record.node.as_ref().is_some_and(has_left) {
            return Ok(None);
        }

        let password = node_job::repository_password(self.server, record.node.as_deref(), &record.scope)?;
        Ok(self.path.ends_with(&password.fingerprint()).then_some(password))
    }

    fn is_node_down(&self, record: &RepositoryRecord) -> bool {
        record.node.as_ref().is_some_and(|node| !data::is_node_up(self.server, node))
    }
}
