//! Takes a backup into this server's backup folder, reads it back, and deletes expired ones.

use super::incremental::Run;
use super::index::{Index, TURN};
use super::{create, expire_snapshots, worker};
use crate::ServerState;
use crate::state::features::Backups;
use anyhow::Context as _;
use skiff_backup::{Digesting, Inventory, NewFile, Schedule, Series, SparingFile, Summary, encrypt, list_folder};
use std::io::BufWriter;
use std::path::PathBuf;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The reasons for a backup.
pub(super) const SCHEDULED: &str = "scheduled";
pub(super) const MANUAL: &str = "manual";

pub(super) fn series(server: &ServerState, reason: &str) -> Series {
    Series::new(reason, &server.options.name, server.store.cluster_id())
}

/// `reason` starts the file's name. Each reason has its own retention count. Dropping the future stops the backup.
pub(super) async fn save(server: Arc<Backups>, reason: &'static str) -> anyhow::Result<(PathBuf, Summary)> {
    let lock = TURN.lock().await;
    let abandoned = CancellationToken::new();
    let _guard = abandoned.clone().drop_guard();

    worker::in_background(move || {
        let _guard = lock;
        let saved = write(&server, &series(&server, reason), &abandoned);

        // Also after a failure, whose cause may be a full disk.
        let summary = saved.as_ref().ok().map(|(_, summary)| summary);
        if let Err(error) = expire_snapshots::run(&server, summary) {
            tracing::warn!("cannot delete expired snapshots: {error:#}");
        }
        saved
    })
    .await
}

fn write(server: &Arc<Backups>, series: &Series, abandoned: &CancellationToken) -> anyhow::Result<(PathBuf, Summary)> {
    let schedule = &server.options.backup;
    if !schedule.dir.is_dir() {
        let error_context = || format!("creating the backup folder {}", schedule.dir.display());
        skiff_runtime::private::dir(&schedule.dir).with_context(error_context)?;
    }
    let name = unused_name(series, schedule);
    let path = schedule.dir.join(&name);
    let new_file = NewFile::create(&schedule.dir, &server.options.name)?;

    // Objects alone are small, and are worth saving also on a node that has disk pressure.
    let is_large = schedule.contents.images || schedule.contents.volumes;
    let threshold =
        schedule.disk_threshold.as_ref().filter(|_| is_large && new_file.is_on_disk_of(&server.options.data_dir));
    let mut output =
        Digesting::new(BufWriter::with_capacity(NewFile::WRITE_BYTES, SparingFile { file: &new_file, threshold }));
    let run = Some(Run::new(server, &name, abandoned));
    let summary = encrypt(&mut output, &schedule.recipients, |output| {
        create::write(server, schedule.contents, run, abandoned, output)
    })?;

    let sha256 = output.finish()?;
    new_file.finish_verified(&path, &sha256)?;
    tracing::info!(file = %path.display(), "took a backup");
    expire(server, series, &name, &summary, sha256)?;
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
fn expire(server: &Backups, series: &Series, latest: &str, summary: &Summary, sha256: String) -> anyhow::Result<()> {
    let schedule = &server.options.backup;
    let bytes = schedule.dir.join(latest).metadata()?.len();
    let mut index = Index::load(server)?;
    let has_images = schedule.contents.images || schedule.incremental.images;
    let inventory = Inventory { sha256: Some(sha256), ..index.protected.note(summary, has_images, bytes) };
    index.folder.insert(latest.to_owned(), inventory);
    index.note_failures(summary);
    index.save(server)?;

    let files = list_folder(&schedule.dir)?;
    for expired in index.expired(server, series, &files, &index.folder, latest) {
        std::fs::remove_file(&expired.location).with_context(|| format!("deleting {}", expired.location))?;
        tracing::info!(backup = expired.location, "deleted an expired backup");
        index.folder.remove(expired.name());
    }
    index.save(server)
}
