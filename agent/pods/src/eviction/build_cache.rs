//! Frees the cache of `skiff build` when it shares a full disk with the node.
//!
//! The cache belongs to the builder, which has its own locks, so this runs the builder's command.

use crate::context::PodsConfig;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

/// The monitor does not look at other signals meanwhile.
const TIMEOUT: Duration = Duration::from_secs(60);

/// How much of the cache to remove.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Amount {
    /// What keeps the disk from having the free space that the builder aims for.
    Excess,
    All,
}

/// Does nothing unless the cache is on the file system of `full_dir`.
pub async fn prune(config: &PodsConfig, full_dir: &Path, amount: Amount) {
    let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
    let shares_disk = |dir: &&Path| device(dir).is_some_and(|found| Some(found) == device(full_dir));
    let Some(dir) = config.build_dir.as_deref().filter(shares_disk) else { return };

    match run_prune(dir, amount).await {
        Ok(summary) => tracing::info!("low disk space: {summary}"),
        Err(error) => tracing::warn!("low disk space: cannot prune the build cache: {error}"),
    }
}

/// Returns the command's summary.
pub async fn run_prune(dir: &Path, amount: Amount) -> std::io::Result<String> {
    let mut command = tokio::process::Command::from(skiff_base::process::self_command());
    command.args(["builder", "prune", "--data-dir"]).arg(dir).args((amount == Amount::Excess).then_some("--excess"));
    let output = tokio::time::timeout(TIMEOUT, command.kill_on_drop(true).output()).await??;

    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(std::io::Error::other(text(&output.stderr))) }
}
