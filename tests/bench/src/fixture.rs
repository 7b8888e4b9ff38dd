//! Temporary directories and local clusters for benchmarks.

use skiff_cli::commands::cluster::{Cluster, Shape};
use std::path::PathBuf;

/// A folder of this run's own.
pub(crate) fn folder(name: &str) -> PathBuf {
    std::env::temp_dir().join(format!("skiff-bench-{name}-{}", std::process::id()))
}

/// A cluster that ends with this process, or when it is dropped.
pub(crate) async fn cluster(name: &str, servers: usize, agents: usize) -> anyhow::Result<Cluster> {
    tell!("\n==> {name}: {servers} servers, {agents} agents");
    Cluster::start(&Shape {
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
