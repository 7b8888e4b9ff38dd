//! Takes a backup into this server's backup folder, reads it back, and deletes expired ones.

use super::incremental::Run;
use super::index::{Index, TURN};
use super::{create, expire_snapshots, worker};
use crate::ServerState;
use anyhow::Context as _;
use skiff_backup::{Digesting, Inventory, NewFile, Schedule, Series, SparingFile, Summary, encrypt, list_folder};
use std::io::BufWriter;
use std::path::PathBuf;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The reasons for a backup.
pub(super) const SCHEDULED: &str = "scheduled";
pub(super) const MANUAL: &str = "manual";

pub(super) fn series(shared: &ServerState, reason: &str) -> Series {
    Series::new(reason, &shared.options.name, shared.store.cluster_id())
}

/// `reason` starts the file's name. Each reason has its own retention count. Dropping the future stops the backup.
pub(super) async fn save(shared: Arc<ServerState>, reason: &'static str) -> anyhow::Result<(PathBuf, Summary)> {
    let turn = TURN.lock().await;
    let abandoned = CancellationToken::new();
    let _guard = abandoned.clone().drop_guard();

    worker::in_background(move || {
        let _turn = turn;
        let saved = write(&shared, &series(&shared, reason), &abandoned);

        // Also after a failure, whose cause may be a full disk.
        let summary = saved.as_ref().ok().map(|(_, summary)| summary);
        if let Err(error) = expire_snapshots::run(&shared, summary) {
            tracing::warn!("cannot delete expired snapshots: {error:#}");
        }
        saved
    })
    .await
}

fn write(
    shared: &Arc<ServerState>,
    series: &Series,
    abandoned: &CancellationToken,
) -> anyhow::Result<(PathBuf, Summary)> {
    let schedule = &shared.options.backup;
    if !schedule.dir.is_dir() {
        let creating = || format!("creating the backup folder {}", schedule.dir.display());
        skiff_runtime::private::dir(&schedule.dir).with_context(creating)?;
    }
    let name = unused_name(series, schedule);
    let (path, new) = (schedule.dir.join(&name), NewFile::create(&schedule.dir, &shared.options.name)?);

    // Objects alone are small, and are worth saving also on a node that has disk pressure.
    let is_large = schedule.contents.images || schedule.contents.volumes;
    let threshold =
        schedule.disk_threshold.as_ref().filter(|_| is_large && new.is_on_disk_of(&shared.options.data_dir));
    let mut output =
        Digesting::new(BufWriter::with_capacity(NewFile::WRITE_BYTES, SparingFile { file: &new, threshold }));
    let run = Some(Run::new(shared, &name, abandoned));
    let summary = encrypt(&mut output, &schedule.recipients, |output| {
        create::write(shared, schedule.contents, run, abandoned, output)
    })?;

    let sha256 = output.finish()?;
    new.finish_verified(&path, &sha256)?;
    tracing::info!(file = %path.display(), "took a backup");
    expire(shared, series, &name, &summary, sha256)?;
    Ok((path, summary))
}

/// Names have a resolution of one second, and the backup that has one may be a last good copy.
fn unused_name(series: &Series, schedule: &Schedule) -> String {
    loop {
        let name = series.name(jiff::Timestamp::now(), !schedule.recipients.is_empty());
        if !schedule.dir.join(&name).exists() {
            return name;
        }
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
}

/// Adds a new backup to the index, and deletes those that it makes unnecessary.
fn expire(
    shared: &ServerState,
    series: &Series,
    latest: &str,
    summary: &Summary,
    sha256: String,
) -> anyhow::Result<()> {
    let schedule = &shared.options.backup;
    let bytes = schedule.dir.join(latest).metadata()?.len();
    let mut index = Index::load(shared)?;
    let has_images = schedule.contents.images || schedule.incremental.images;
    let inventory = Inventory { sha256: Some(sha256), ..index.protected.note(summary, has_images, bytes) };
    index.folder.insert(latest.to_owned(), inventory);
    index.note_failures(summary);
    index.save(shared)?;

    let files = list_folder(&schedule.dir)?;
    for old in index.expired(shared, series, &files, &index.folder, latest) {
        std::fs::remove_file(&old.location).with_context(|| format!("deleting {}", old.location))?;
        tracing::info!(backup = old.location, "deleted an expired backup");
        index.folder.remove(old.name());
    }
    index.save(shared)
}
