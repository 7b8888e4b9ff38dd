//! Temporary directories and local clusters for benchmarks.

use anyhow::{Context as _, ensure};
use skiff_machine::local_cluster::{ClusterSpec, LocalCluster};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{LazyLock, Mutex, PoisonError};

/// Whether the measured binary is a release without `--config`, which rejects today's arguments for its nodes.
pub(crate) static IS_OLD_RELEASE: LazyLock<bool> =
    LazyLock::new(|| skiff(&["server", "--help"], None).is_ok_and(|help| !help.contains("--config ")));

/// The directories of clusters that such a release has started itself. They do not end with this process.
static UNTIED: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// Runs the measured binary, optionally for the cluster in `dir`, and returns its output.
pub(crate) fn skiff(args: &[&str], dir: Option<&Path>) -> anyhow::Result<String> {
    let mut command = Command::new(skiff_base::process::binary().context("finding this binary")?);
    command.args(args).args(dir.into_iter().flat_map(|dir| [Path::new("--dir"), dir]));

    let output = command.output().context("running skiff")?;
    ensure!(output.status.success(), "skiff {}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

pub(crate) fn remove_untied() {
    for dir in UNTIED.lock().unwrap_or_else(PoisonError::into_inner).drain(..) {
        if let Err(error) = skiff(&["down"], Some(&dir)) {
            outln!("    could not remove the cluster in {}: {error:#}", dir.display());
        } else {
            // `skiff down` leaves the benchmark's own files.
            let _ = std::fs::remove_dir_all(&dir);
        }
    }
}

/// Returns a temporary directory for this run.
pub(crate) fn folder(name: &str) -> PathBuf {
    std::env::temp_dir().join(format!("skiff-bench-{name}-{}", std::process::id()))
}

/// Starts a cluster that stops when it is dropped or this process exits, or else in [`remove_untied`].
pub(crate) async fn cluster(name: &str, servers: usize, agents: usize) -> anyhow::Result<LocalCluster> {
    outln!("\n==> {name}: {servers} servers, {agents} agents");

    if *IS_OLD_RELEASE {
        let dir = folder(name);
        UNTIED.lock().unwrap_or_else(PoisonError::into_inner).push(dir.clone());
        skiff(&["up", &format!("--servers={servers}"), &format!("--agents={agents}")], Some(&dir))?;
        return LocalCluster::open(&dir);
    }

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
