//! Deletes the snapshots of expired backups, and the data that no other snapshot needs.

use super::incremental::{self, has_kind};
use super::index::{Index, RepositoryRecord};
use super::node_job;
use crate::ServerState;
use skiff_backup::{Place, list_folder};
use skiff_restic::remote::Job;
use skiff_restic::{Repository, SNAPSHOTS, Storage};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::Arc;

/// It blocks. A repository that fails is tried again after the next backup.
pub(super) fn run(server: &Arc<ServerState>) -> anyhow::Result<()> {
    let schedule = &server.options.backup;
    let mut index = Index::load(server)?;
    if index.repositories.is_empty() {
        return Ok(());
    }

    let listed = list_folder(&schedule.dir)?.iter().map(|file| file.name().to_owned()).collect();
    let kept = kept_backups(&index, listed, schedule.retention);
    let own = incremental::owner(server) + "/";

    // The folder still has the repositories from before there was a bucket.
    let former = schedule.bucket.is_some().then(|| incremental::folder(server));
    for place in former.into_iter().chain([incremental::place(server)]) {
        let Some(records) = index.repositories.get_mut(&place.location()) else { continue };
        records.retain(|path, record| {
            !path.starts_with(&own)
                || expire(server, &place, path, record, &kept)
                    .inspect_err(|error| tracing::warn!(repository = path, "cannot delete expired data yet: {error:#}"))
                    .unwrap_or(true)
        });
    }
    index.save(server)
}

/// The backups whose snapshots must stay. One that a user has taken out of the folder counts until it would have
/// expired there.
fn kept_backups(index: &Index, mut listed: BTreeSet<String>, retention: usize) -> BTreeSet<String> {
    let reason = |name: &str| name.split('-').next().map(str::to_owned);
    let recent = index.folder.iter().filter(|(name, inventory)| {
        let newer = index.folder.iter().filter(|(_, other)| other.sequence > inventory.sequence);
        !listed.contains(*name) && newer.filter(|(other, _)| reason(other) == reason(name)).count() < retention
    });

    let recent: Vec<_> = recent.map(|(name, _)| name).collect();
    listed.extend(recent.into_iter().chain(index.bucket.keys()).cloned());
    listed
}

/// Returns whether the repository remains.
fn expire(
    server: &Arc<ServerState>,
    place: &Place,
    path: &str,
    record: &mut RepositoryRecord,
    kept: &BTreeSet<String>,
) -> anyhow::Result<bool> {
    let storage = place.repository(path)?;
    for (id, _) in record.snapshots.iter().filter(|(_, backup)| !kept.contains(backup)) {
        storage.remove(&format!("{SNAPSHOTS}/{id}"))?;
        record.needs_prune = true;
    }
    record.snapshots.retain(|(_, backup)| kept.contains(backup));

    if record.interrupted.as_ref().is_some_and(|backup| kept.contains(backup)) {
        return Ok(true);
    }
    if record.snapshots.is_empty() && storage.list(SNAPSHOTS)?.is_empty() {
        storage.remove_all()?;
        tracing::info!(repository = path, "deleted a repository that no backup needs");
        return Ok(false);
    }

    if record.needs_prune {
        prune(server, storage, path, record)?;
        record.needs_prune = false;
    }
    Ok(true)
}

/// Without its password, a repository keeps its size until its last snapshot expires.
fn prune(
    server: &Arc<ServerState>,
    storage: Arc<dyn Storage>,
    path: &str,
    record: &RepositoryRecord,
) -> anyhow::Result<()> {
    let has_left = |node: &String| server.view.read().nodes.get(&skiff_view::Key::new("", node)).is_none();
    if record.node.as_ref().is_some_and(has_left) {
        return Ok(());
    }
    let password = incremental::password(server, record.node.as_deref(), &record.scope)?;
    if !path.ends_with(&password.fingerprint()) {
        return Ok(());
    }

    let prune = |repack| match &record.node {
        Some(node) => node_job::run(server, node, &*storage, &password, &Job::Prune { repack }).map(drop),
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
    use skiff_backup::Inventory;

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
