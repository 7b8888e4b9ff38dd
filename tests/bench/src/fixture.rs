//! Temporary directories and local clusters for benchmarks.

use skiff_cli::commands::cluster::{ClusterSpec, LocalCluster};
use std::path::PathBuf;

/// Returns a temporary directory for this run.
pub(crate) fn folder(name: &str) -> PathBuf {
    std::env::temp_dir().join(format!("skiff-bench-{name}-{}", std::process::id()))
}

/// Starts a cluster that stops when it is dropped or this process exits.
pub(crate) async fn cluster(name: &str, servers: usize, agents: usize) -> anyhow::Result<LocalCluster> {
    tell!("\n==> {name}: {servers} servers, {agents} agents");
    LocalCluster::start(&ClusterSpec {
        dir: folder(name),
        servers,
        agents,
        tied: true,
        uplink: false,
        families: Default::default(),
        registries: Default::default(),
    })
    .await
}
