//! Removes from this server's store files the values that a re-encryption has replaced: plain text, or ciphertext of
//! an earlier key.
//!
//! The leader requests this in the transaction that completes the re-encryption. Each server records the request that
//! it has fulfilled, so one that was down or interrupted catches up.

use crate::ServerState;
use anyhow::Context as _;
use skiff_daemon::tasks::TaskResult;
use skiff_store::{KeyRange, Op, RangeRequest, Revision};
use std::sync::Arc;
use std::time::Duration;

/// The history before this key's revision is to be removed. Older releases ignore it.
const REQUEST: &str = "/skiff/cluster/purge";
const FULFILLED_FILE: &str = "purged-revision";
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Lets watches and paged lists pass the revision before it is compacted.
const DELAY: Duration = Duration::from_secs(2);

pub(super) fn request() -> Op {
    Op::put(REQUEST, Vec::new())
}

/// Runs for the life of the process.
pub(crate) async fn run(server: Arc<ServerState>) -> TaskResult {
    let mut fulfilled = read_fulfilled(&server)?;
    loop {
        let read = RangeRequest { range: KeyRange::key(REQUEST), serializable: true, ..Default::default() };
        let requested = server.store.range(read).await?.kvs.first().map(|request| request.mod_revision);

        if let Some(revision) = requested.filter(|_| requested != fulfilled) {
            tokio::time::sleep(DELAY).await;
            server.store.purge(revision).await.context("removing the values from before the re-encryption")?;
            server.files.write_secret(FULFILLED_FILE, &revision.to_string())?;
            fulfilled = requested;
            tracing::info!(revision, "removed the values from before the re-encryption from the store's files");
        }
        skiff_daemon::polling::next_round(POLL_INTERVAL).await;
    }
}

fn read_fulfilled(server: &ServerState) -> anyhow::Result<Option<Revision>> {
    let path = server.options.data_dir.join("server").join(FULFILLED_FILE);
    match std::fs::read_to_string(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        read => Ok(read.with_context(|| format!("reading {}", path.display()))?.parse().ok()),
    }
}
