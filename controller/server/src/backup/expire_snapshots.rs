//! Deletes the snapshots of expired backups, and the data that no other snapshot needs. Inspects what remains.

use super::budget::Budget;
use super::damage::Inspection;
use super::incremental::{self, has_kind};
use super::index::{Index, RepositoryRecord};
use super::node_job;
use crate::state::features::Backups;
use jiff::Timestamp;
use skiff_backup::{CheckedStorage, Stored, Summary, list_folder};
use skiff_restic::remote::Job;
use skiff_restic::{Repository, SNAPSHOTS, Storage};
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::sync::Arc;

/// It blocks. A repository that fails is tried again after the next backup. `latest` is the backup that was just
/// taken, unless it failed.
pub(super) fn run(server: &Arc<Backups>, latest: Option<&Summary>) -> anyhow::Result<()> {
    let schedule = &server.options.backup;
    let mut index = Index::load(server)?;
    if index.repositories.is_empty() {
        return Ok(());
    }

    let listed = list_folder(&schedule.dir)?.iter().map(|file| file.name().to_owned()).collect();
    let kept = kept_backups(&index, listed, schedule.retention);
    let own_prefix = incremental::owner(server) + "/";
    // Expiry must also work on a full disk.
    if let Err(error) = announce_deletions(server, &kept) {
        tracing::warn!("cannot note which repositories will shrink: {error:#}");
    }

    // The folder still has the repositories from before there was a bucket.
    let former = schedule.bucket.is_some().then(|| incremental::folder(server));
    for place in former.into_iter().chain([incremental::place(server)]) {
        let Some(records) = index.repositories.get_mut(&place.location()) else { continue };
        records.retain(|path, record| {
            let is_idle = latest.is_some_and(|summary| !has_added_to(summary, &place.location(), path));
            !path.starts_with(&own_prefix)
                || expire(&Inspection { server, place: &place, path }, record, &kept, is_idle)
                    .inspect_err(|error| tracing::warn!(repository = path, "cannot delete expired data yet: {error:#}"))
                    .unwrap_or(true)
        });
    }
    index.save(server)
}

/// Forgets on disk which files the repositories have that are about to shrink, so that after a crash this server's own
/// deletions do not pass for damage. A repository without a census is inspected without an event.
fn announce_deletions(server: &Backups, kept: &BTreeSet<String>) -> anyhow::Result<()> {
    let mut index = Index::load(server)?;
    for record in index.repositories.values_mut().flat_map(BTreeMap::values_mut) {
        if record.needs_prune || record.snapshots.iter().any(|(_, backup)| !kept.contains(backup)) {
            record.census = Default::default();
            record.is_suspect = true;
        }
    }
    index.save(server)
}

fn has_added_to(summary: &Summary, place: &str, repository: &str) -> bool {
    let mut snapshots = summary.data().filter_map(|volume| volume.snapshot.as_ref()).chain(&summary.image_snapshot);
    summary.place.as_deref() == Some(place) && snapshots.any(|snapshot| snapshot.repository == repository)
}

/// The backups whose snapshots must stay. One that is missing from the folder, which may be unmounted, counts for as
/// long as retention would have kept or held it there.
fn kept_backups(index: &Index, listed: BTreeSet<String>, retention: usize) -> BTreeSet<String> {
    let mut newest_first = Vec::from_iter(&index.folder);
    newest_first.sort_by_key(|(_, inventory)| std::cmp::Reverse(inventory.sequence));

    let mut by_reason: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (name, inventory) in newest_first {
        let backup = Stored { location: name.clone(), server: None, bytes: inventory.bytes, modified: Timestamp::MIN };
        by_reason.entry(name.split('-').next()).or_default().push(backup);
    }

    let keep = retention.max(1);
    let mut kept = listed;
    for backups in by_reason.values() {
        kept.extend(backups.iter().take(keep).map(|backup| backup.location.clone()));
        kept.extend(index.protected.held(&Vec::from_iter(backups), &index.folder, keep).into_keys());
    }
    kept.extend(index.bucket.keys().cloned());
    kept
}

/// Returns whether the repository remains.
fn expire(
    repository: &Inspection,
    record: &mut RepositoryRecord,
    kept: &BTreeSet<String>,
    is_idle: bool,
) -> anyhow::Result<bool> {
    let files = repository.place.repository(repository.path)?;
    let storage = CheckedStorage::open(files.clone())?;
    repository.compare(storage.census(), record);

    let is_needed = tidy(repository, &storage, record, kept, is_idle);
    record.census = storage.census();
    if is_needed? {
        return Ok(true);
    }

    record.census = Default::default();
    files.remove_all()?;
    tracing::info!(repository = repository.path, "deleted a repository that no backup needs");
    Ok(false)
}

/// Returns whether a backup needs the repository.
fn tidy(
    repository: &Inspection,
    storage: &Arc<CheckedStorage>,
    record: &mut RepositoryRecord,
    kept: &BTreeSet<String>,
    is_idle: bool,
) -> anyhow::Result<bool> {
    for (id, _) in record.snapshots.iter().filter(|(_, backup)| !kept.contains(backup)) {
        storage.remove(&format!("{SNAPSHOTS}/{id}"))?;
        record.needs_prune = true;
    }
    record.snapshots.retain(|(_, backup)| kept.contains(backup));

    let is_interrupted = record.interrupted.as_ref().is_some_and(|backup| kept.contains(backup));
    if !is_interrupted && record.snapshots.is_empty() && storage.list(SNAPSHOTS)?.is_empty() {
        return Ok(false);
    }

    if is_idle {
        repository.read_idle(storage, record)?;
    }
    repository.assess(storage, record)?;

    if record.needs_prune && !is_interrupted {
        prune(repository, storage.clone(), record)?;
        record.needs_prune = false;
    }
    Ok(true)
}

/// Without its password, a repository keeps its size until its last snapshot expires.
fn prune(repository: &Inspection, storage: Arc<dyn Storage>, record: &RepositoryRecord) -> anyhow::Result<()> {
    let server = repository.server;
    let Some(password) = repository.password(record)? else { return Ok(()) };

    let prune = |repack| match &record.node {
        Some(node) => {
            node_job::run(server, node, &*storage, &password, &Job::Prune { repack }, &Budget::unlimited()).map(drop)
        }
        None => Ok(Repository::new(storage.clone(), password.clone()).prune(repack)?),
    };
    match prune(true) {
        Err(error) if has_kind(&error, ErrorKind::StorageFull) => prune(false),
        pruned => pruned,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_backup::{Inventory, Volume, VolumeCopy};

    #[test]
    fn a_held_backup_keeps_its_snapshots_while_the_folder_is_unmounted() {
        let mut index = Index::default();
        let mut take = |name: &str, copy| {
            let volume = Volume { name: "db".into(), copy, ..Volume::default() };
            let summary = Summary { volumes: vec![volume], ..Summary::default() };
            index.folder.insert(name.into(), index.protected.note(&summary, false, 9));
            Vec::from_iter(kept_backups(&index, BTreeSet::new(), 1))
        };
        let failed = || VolumeCopy::Failed("the node is down".into());

        take("manual-1", VolumeCopy::Consistent);
        take("manual-2", failed());
        take("manual-3", failed());
        assert_eq!(take("scheduled-4", failed()), ["manual-1", "manual-3", "scheduled-4"]);
        assert_eq!(take("manual-5", VolumeCopy::Consistent), ["manual-5", "scheduled-4"]);
    }

    #[test]
    fn a_backup_keeps_its_snapshots_while_it_is_listed_uploaded_or_recent() {
        let mut index = Index::default();
        let names = ["manual-moved", "scheduled-held", "scheduled-deleted", "scheduled-moved", "scheduled-new"];
        for (name, sequence) in names.into_iter().zip(1..) {
            index.folder.insert(name.into(), Inventory { sequence, ..Inventory::default() });
        }
        index.bucket.insert("scheduled-uploaded".into(), Inventory::default());

        let kept = kept_backups(&index, ["scheduled-held", "scheduled-new"].map(String::from).into(), 2);
        let expected = ["manual-moved", "scheduled-held", "scheduled-moved", "scheduled-new", "scheduled-uploaded"];
        assert_eq!(Vec::from_iter(kept), expected);
    }
}
