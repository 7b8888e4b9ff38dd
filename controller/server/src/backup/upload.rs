//! Copies this server's newest backups to its bucket, reads them back, and deletes the expired ones there.

use super::folder;
use super::index::{Index, TURN};
use super::worker::on_disk;
use crate::state::features::Backups;
use anyhow::Context as _;
use skiff_backup::{Bucket, Inventory, Stored, digest_of, list_folder};
use std::sync::Arc;

/// The schedule and a manual backup would send the same file.
static UPLOADING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Does nothing without a bucket. It transfers no file that the bucket is known to have.
pub(super) async fn run(server: &Arc<Backups>, reason: &str) -> anyhow::Result<()> {
    let Some(bucket) = &server.options.backup.bucket else { return Ok(()) };
    let _uploading = UPLOADING.lock().await;
    let series = folder::series(server, reason);

    let remote = bucket.list().await?;
    let (local, index) =
        on_disk(server, |server| Ok((list_folder(&server.options.backup.dir)?, Index::load(server)?))).await?;
    // Files from before the bucket was configured may not be encrypted.
    let newest = series.select(&local).into_iter().map(|(_, file)| file).find(|file| file.name().ends_with(".age"));
    let Some(newest) = newest else { return Ok(()) };

    let is_listed = remote.iter().any(|object| object.name() == newest.name() && object.bytes == newest.bytes);
    if !is_listed || index.bucket.get(newest.name()).is_none_or(|inventory| inventory.proven.is_none()) {
        let sha256 = digest(server, &index, newest).await?;
        bucket.upload_verified(newest, &sha256, is_listed).await?;
    }

    expire(server, bucket, reason, newest).await
}

/// COMPAT(0.3): those releases stored none.
async fn digest(server: &Arc<Backups>, index: &Index, file: &Stored) -> anyhow::Result<String> {
    if let Some(sha256) = index.folder.get(file.name()).and_then(|inventory| inventory.sha256.clone()) {
        return Ok(sha256);
    }

    let path = file.location.clone();
    on_disk(server, move |_| std::fs::File::open(&path).and_then(digest_of).with_context(|| format!("reading {path}")))
        .await
}

/// Adds a backup that was read back to the index, and deletes those that it makes unnecessary.
async fn expire(server: &Arc<Backups>, bucket: &Bucket, reason: &str, newest: &Stored) -> anyhow::Result<()> {
    let remote = bucket.list().await?;
    let _guard = TURN.lock().await;
    let mut index = on_disk(server, Index::load).await?;

    for (name, inventory) in &mut index.bucket {
        inventory.proven.take_if(|_| !remote.iter().any(|object| object.name() == name));
    }
    if let Some(inventory) = index.folder.get(newest.name()) {
        index.bucket.insert(newest.name().to_owned(), Inventory { proven: Some(newest.modified), ..inventory.clone() });
    }
    let mut index = on_disk(server, move |server| index.save(server).map(|()| index)).await?;

    for old in index.expired(server, &folder::series(server, reason), &remote, &index.bucket, newest.name()) {
        bucket.delete(old.name()).await?;
        tracing::info!(backup = old.location, "deleted an expired backup");
        index.bucket.remove(old.name());
    }
    on_disk(server, move |server| index.save(server)).await
}
