//! Bounds the build caches of all namespaces together.

use super::build_cache::{self, Amount};
use crate::build_caches::{BuildCache, BuildCaches};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use skiff_daemon::tasks::TaskResult;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The caches get a fifth of their disk, up to this.
const BYTES_MAX: u64 = 40 << 30;
const TTL: Duration = Duration::from_secs(14 * 24 * 3600);
/// Measuring would slow down the deploy that follows a build.
const DELAY: Duration = Duration::from_secs(60);
const IDLE_INTERVAL: Duration = Duration::from_secs(3600);

pub async fn run(caches: Arc<BuildCaches>) -> TaskResult {
    loop {
        tokio::select! {
            () = caches.used.notified() => tokio::time::sleep(DELAY).await,
            () = tokio::time::sleep(IDLE_INTERVAL) => {}
        }
        trim(&caches).await?;
    }
}

/// Removes every cache that no build is using.
pub async fn clear(caches: &BuildCaches) -> io::Result<()> {
    for cache in caches.dirs()?.into_iter().filter_map(|dir| caches.try_lock(dir)) {
        cache.remove().await?;
    }
    Ok(())
}

/// The largest go first, so that one namespace cannot push the others out.
fn excess<T: Ord>(mut sizes: Vec<(u64, T)>, limit: u64) -> Vec<T> {
    sizes.sort();
    let mut total = 0;
    let beyond = sizes.into_iter().skip_while(|(bytes, _)| {
        total += bytes;
        total <= limit
    });
    beyond.map(|(_, cache)| cache).collect()
}

async fn trim(caches: &BuildCaches) -> io::Result<()> {
    let dirs = caches.dirs()?;
    if dirs.is_empty() {
        return Ok(());
    }
    let disk = nix::sys::statvfs::statvfs(&caches.dir)?;
    let limit = (disk.blocks() * disk.fragment_size() / 5).min(BYTES_MAX);

    // Waiting in line reaches a cache between two builds, and the timeout passes over a long one.
    let wait = |dir: PathBuf| tokio::time::timeout(DELAY, caches.lock(dir));
    let mut turns: FuturesUnordered<_> = dirs.into_iter().map(wait).collect();
    let mut sizes = Vec::new();
    while let Some(turn) = turns.next().await {
        let Ok(mut cache) = turn else {
            caches.used.notify_one();
            continue;
        };

        let is_expired = cache.dir.metadata()?.modified()?.elapsed().is_ok_and(|age| age > TTL);
        let bytes = if is_expired || cache.dir.extension().is_some() { u64::MAX } else { prune(&mut cache).await? };
        if bytes > limit {
            cache.remove().await?;
        } else {
            sizes.push((bytes, cache.dir));
        }
    }

    for cache in excess(sizes, limit).into_iter().filter_map(|dir| caches.try_lock(dir)) {
        cache.remove().await?;
    }
    Ok(())
}

/// Applies the builder's own limits, and returns the size with the base images.
async fn prune(cache: &mut BuildCache) -> io::Result<u64> {
    if let Some(bytes) = *cache.size {
        return Ok(bytes);
    }

    if let Err(error) = build_cache::run_prune(&cache.dir, Amount::Excess).await {
        tracing::warn!(dir = %cache.dir.display(), "cannot prune a build cache: {error}");
    }
    let dir = cache.dir.clone();
    let usage = tokio::task::spawn_blocking(move || skiff_tree::usage(&dir)).await??;
    Ok(*cache.size.insert(usage.bytes))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_largest_caches_go_first() {
        for (limit, removed) in [(16, ""), (15, "a"), (6, "a"), (5, "ca"), (0, "bca")] {
            assert_eq!(super::excess(vec![(10, "a"), (1, "b"), (5, "c")], limit).concat(), removed, "{limit}");
        }
    }
}
