//! Publishes this server's backup status in the store and as metrics, and reads that of all servers.

use super::data;
use super::index::Index;
use super::worker::on_disk;
use crate::ServerState;
use crate::state::features::Backups;
use anyhow::Context as _;
use jiff::Timestamp;
use skiff_backup::Stored;
use skiff_daemon::metrics::single;
use skiff_daemon::tasks::TaskResult;
use skiff_routes::backup::{ClusterStatus, Copies, DataItem, Export, GoodCopy, OBJECTS, ServerStatus};
use skiff_store::{KeyRange, Op, RangeRequest, Txn};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

/// Followed by the member ID.
const KEYS: &str = "/skiff/backup/status/";
const EXPORTS_KEY: &str = "/skiff/backup/exports";
/// After a power cut of the whole cluster, the other servers have this long to replace their old deadlines.
const START_GRACE: Duration = Duration::from_secs(600);

static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
/// A hung disk then holds one thread.
static REFRESHING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Changes this server's status. It is published only if it differs.
pub(super) fn modify(server: &Backups, change: impl FnOnce(&mut ServerStatus)) {
    server.backups.send_if_modified(|status| {
        let before = status.clone();
        change(status);
        *status != before
    });
}

/// Brings the status up to date with the backup folder and the index.
pub(super) async fn refresh(server: &Arc<Backups>) {
    let lock = REFRESHING.lock().await;
    let refreshed = on_disk(server, move |server| {
        let _guard = lock;
        read_folder(server)
    });
    if let Err(error) = refreshed.await {
        tracing::warn!("cannot read the state of backups: {error:#}");
    }
}

fn read_folder(server: &Backups) -> anyhow::Result<()> {
    let schedule = &server.options.backup;
    let is_dir_remote = skiff_backup::is_on_file_server(&schedule.dir);
    let machine = (!is_dir_remote).then(|| server.options.name.clone());

    // The next backup reports a folder that cannot be listed.
    let mut files = skiff_backup::list_folder(&schedule.dir).unwrap_or_default();
    files.sort_by(|a, b| a.location.cmp(&b.location));
    let on_this_server = |file| Stored { server: Some(server.options.name.clone()), ..file };
    modify(server, |status| {
        status.scope = Some(schedule.scope(is_dir_remote));
        status.files = files.iter().cloned().map(on_this_server).collect();
    });

    let index = Index::load(server)?;
    let in_folder = files.iter().filter_map(|file| {
        let inventory = index.folder.get(file.name()).filter(|inventory| inventory.bytes == file.bytes)?;
        Some((inventory, GoodCopy { time: file.modified, machine: machine.clone() }))
    });
    let in_bucket = index.bucket.values().filter(|_| schedule.bucket.is_some());
    let in_bucket =
        in_bucket.filter_map(|inventory| Some((inventory, GoodCopy { time: inventory.proven?, machine: None })));

    let mut copies = Copies::default();
    for (inventory, copy) in in_folder.chain(in_bucket) {
        let consistent = inventory.volumes().filter(|(_, is_consistent)| *is_consistent);
        for (volume, _) in consistent {
            copies.add(volume, copy.clone());
        }
    }

    let torn = index.folder.iter().chain(&index.bucket).filter_map(|(name, inventory)| {
        let torn = inventory.volumes().filter(|(_, is_consistent)| !is_consistent);
        let torn: Vec<_> = torn.map(|(volume, _)| volume.to_owned()).collect();
        (!torn.is_empty()).then(|| (name.clone(), torn))
    });
    modify(server, |status| {
        status.torn = torn.collect();
        status.good_copies = copies.newest().map(|(volume, time)| (volume.clone(), time)).collect();
        status.copies = copies;
        status.losses = index.losses();
        status.failed_copies = index.failed_copies.clone();
    });
    Ok(())
}

/// Shares each change of this server's status with the others. Without a quorum they keep the old one, which becomes
/// overdue.
pub(crate) async fn publish_status(server: Arc<Backups>) -> TaskResult {
    LazyLock::force(&STARTED);
    let mut changes = server.backups.subscribe();
    refresh(&server).await;

    loop {
        changes.mark_unchanged();
        publish(&server).await?;
        changes.changed().await?;
    }
}

pub(super) async fn publish(server: &Backups) -> anyhow::Result<()> {
    let status = skiff_json::to_vec(&*server.backups.borrow())?;
    let put = Op::put(format!("{KEYS}{:x}", server.store.id()), status);
    server.store.txn(Txn::of(put)).await.context("publishing the backup status")?;
    Ok(())
}

async fn read_exports(server: &ServerState) -> anyhow::Result<Copies> {
    let request = RangeRequest { range: KeyRange::key(EXPORTS_KEY), serializable: true, ..Default::default() };
    let response = server.store.range(request).await?;
    Ok(response.kvs.first().map(|record| skiff_json::from_slice(&record.value)).transpose()?.unwrap_or_default())
}

/// Notes the copies in a file that a client has written, and forgets those of data that is gone.
pub(super) async fn note_export(server: &ServerState, export: Export) -> anyhow::Result<()> {
    let mut exports = read_exports(server).await?;
    for volume in export.volumes.iter().map(String::as_str).chain([OBJECTS]) {
        exports.add(volume, export.copy.clone());
    }

    let data = data::list(server).await?;
    exports.0.retain(|volume, _| volume == OBJECTS || data.iter().any(|(item, _)| item.id == *volume));
    server.store.txn(Txn::of(Op::put(EXPORTS_KEY, skiff_json::to_vec(&exports)?))).await?;
    Ok(())
}

/// Reads only this server's memory, so that it is cheap, and works without a quorum and with a hung backup folder.
pub(crate) async fn of_cluster(server: &Backups) -> anyhow::Result<ClusterStatus> {
    let request = RangeRequest { range: KeyRange::prefix(KEYS), serializable: true, ..Default::default() };
    let response = server.store.range(request).await?;
    let exports = read_exports(server).await?;
    let data: Vec<DataItem> = data::list(server).await?.into_iter().map(|(item, _)| item).collect();
    let now = Timestamp::now();

    let grace = START_GRACE.checked_sub(STARTED.elapsed());
    let published = |id: u64| {
        let record = response.kvs.iter().find(|record| record.key == format!("{KEYS}{id:x}"))?;
        let status: ServerStatus = skiff_json::from_slice(&record.value).ok()?;
        let deadline = status.deadline.map(|deadline| grace.map_or(deadline, |grace| deadline.max(now + grace)));
        Some(ServerStatus { deadline, ..status })
    };

    let mut own_status = server.backups.borrow().clone();
    own_status.scope.get_or_insert_with(|| server.options.backup.scope(false));
    for (volume, time) in exports.newest().filter(|(volume, _)| *volume != OBJECTS) {
        let newest = own_status.good_copies.entry(volume.clone()).or_insert(time);
        *newest = time.max(*newest);
    }

    let members = server.store.members();
    let others = members.iter().filter(|member| member.id != server.store.id());
    let mut servers: Vec<_> = others.filter_map(|member| published(member.id)).chain([own_status]).collect();
    servers.sort_by(|a, b| a.server.cmp(&b.server));

    let claims = data.iter().filter(|item| !item.is_folder && item.unsupported.is_none());
    Ok(ClusterStatus {
        now,
        servers,
        server_count: members.len(),
        claims: claims.map(|item| (item.id.clone(), item.to_string())).collect(),
        data,
        exports,
        are_objects_excluded: data::is_namespace_excluded(&server.view.read(), "kube-system"),
    })
}

pub(crate) fn metrics(server: &Backups) -> String {
    let status = server.backups.borrow();
    let last = status.last.map_or(0, Timestamp::as_second) as f64;
    let failed = u8::from(status.error.is_some());
    let overdue = u8::from(status.is_overdue(Timestamp::now()));
    single("skiff_backup_last_timestamp_seconds", "When this server took its newest scheduled backup", last)
        + &single("skiff_backup_failed", "Whether this server's last scheduled backup or upload failed", failed.into())
        + &single("skiff_backup_overdue", "Whether this server's scheduled backup is overdue", overdue.into())
}
