//! Publishes this server's backup status in the store, as events and as metrics, and reads that of all servers.

use super::index::Index;
use crate::ServerState;
use anyhow::Context as _;
use jiff::Timestamp;
use skiff_backup::{ClusterStatus, ServerStatus, Stored};
use skiff_daemon::metrics::single;
use skiff_daemon::tasks::TaskResult;
use skiff_json::json;
use skiff_store::{KeyRange, Op, RangeRequest, Txn};
use skiff_types::local_volumes::LocalVolume;
use skiff_types::replicated::image_of;
use skiff_view::claims::volume_name;
use std::sync::Arc;

/// Followed by the member ID.
const KEYS: &str = "/skiff/backup/status/";

/// This server's status, with the current content of its folder.
fn own(shared: &ServerState) -> ServerStatus {
    let on_this_server = |file| Stored { server: Some(shared.options.name.clone()), ..file };
    let files = skiff_backup::list_folder(&shared.options.backup.dir).unwrap_or_default();
    let mut status =
        ServerStatus { files: files.into_iter().map(on_this_server).collect(), ..shared.backups.borrow().clone() };

    let index = Index::load(shared).inspect_err(|error| tracing::warn!("{error:#}")).unwrap_or_default();
    for file in &status.files {
        let Some(inventory) = index.folder.get(file.name()).filter(|inventory| inventory.bytes == file.bytes) else {
            continue;
        };
        for (volume, _) in inventory.volumes().filter(|(_, is_consistent)| *is_consistent) {
            let newest = status.good_copies.entry(volume.into()).or_default();
            *newest = file.modified.max(*newest);
        }
    }

    for (name, inventory) in index.folder.iter().chain(&index.bucket) {
        let torn: Vec<_> = inventory
            .volumes()
            .filter(|(_, is_consistent)| !is_consistent)
            .map(|(volume, _)| volume.to_owned())
            .collect();
        if !torn.is_empty() {
            status.torn.insert(name.clone(), torn);
        }
    }
    status
}

/// Shares each change of this server's status with the others. Without a quorum they keep the old one, which becomes
/// overdue.
pub(crate) async fn publish_status(server: Arc<ServerState>) -> TaskResult {
    let mut changes = server.backups.subscribe();
    if server.options.backup.interval.is_some() {
        // Keep the status of the last run until the schedule has read the folder.
        changes.wait_for(|status| status.deadline.is_some()).await?;
    }

    loop {
        publish(&server).await?;
        changes.changed().await?;
    }
}

pub(super) async fn publish(server: &ServerState) -> anyhow::Result<()> {
    let put = Op::put(format!("{KEYS}{:x}", server.store.id()), skiff_json::to_vec(&own(server))?);
    server.store.txn(Txn::of(put)).await.context("publishing the backup status")?;
    Ok(())
}

/// Reads local state, so that it works without a quorum.
pub(super) async fn of_cluster(shared: &ServerState) -> anyhow::Result<ClusterStatus> {
    let request = RangeRequest { range: KeyRange::prefix(KEYS), serializable: true, ..Default::default() };
    let found = shared.store.range(request).await?;
    let published = |id: u64| {
        let record = found.kvs.iter().find(|record| record.key == format!("{KEYS}{id:x}"))?;
        skiff_json::from_slice(&record.value).ok()
    };
    let status = |id| if id == shared.store.id() { Some(own(shared)) } else { published(id) };
    let mut servers: Vec<_> = shared.store.members().iter().filter_map(|member| status(member.id)).collect();
    servers.sort_by(|a, b| a.server.cmp(&b.server));

    let view = shared.view.read();
    let claims = view.persistent_volume_claims.iter().filter_map(|(key, claim)| {
        let volume = volume_name(claim)?;
        let stored = view.volume_of(key)?;
        (LocalVolume::of(stored).is_some() || image_of(stored).is_some()).then(|| (volume.to_owned(), key.to_string()))
    });
    Ok(ClusterStatus { now: Timestamp::now(), servers, claims: claims.collect() })
}

pub(crate) fn metrics(shared: &ServerState) -> String {
    let status = shared.backups.borrow();
    let last = status.last.map_or(0, Timestamp::as_second) as f64;
    let (failed, overdue) = (u8::from(status.error.is_some()), u8::from(status.is_overdue(Timestamp::now())));
    single("skiff_backup_last_timestamp_seconds", "When this server took its newest scheduled backup", last)
        + &single("skiff_backup_failed", "Whether this server's last scheduled backup or upload failed", failed.into())
        + &single("skiff_backup_overdue", "Whether this server's scheduled backup is overdue", overdue.into())
}

/// Logs a warning, and records it as an event about this server's node.
pub(super) async fn warn(shared: &ServerState, reason: &str, message: &str) {
    tracing::warn!("{message}");
    let Ok(client) = shared.client() else { return };
    let metadata = json!({"generateName": format!("{}-", reason.to_lowercase()), "namespace": "default"});
    let (name, now) = (&shared.options.name, format!("{:.0}", Timestamp::now()));
    let event = json!({
        "apiVersion": "v1", "kind": "Event", "metadata": metadata,
        "involvedObject": {"apiVersion": "v1", "kind": "Node", "name": name, "uid": name},
        "type": "Warning", "reason": reason, "message": message, "source": {"component": "skiff-backup", "host": name},
        "count": 1, "firstTimestamp": now, "lastTimestamp": now,
    });
    skiff_manager::write_event(&client, event).await;
}
