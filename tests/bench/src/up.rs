//! Benchmark of the time that `skiff up` takes to start a local cluster in an empty directory.

use super::folder;
use super::samples::{ResultTable, Samples};
use anyhow::{Context as _, ensure};
use std::path::Path;
use std::time::Instant;
use tokio::process::Command;

pub async fn measure(runs: usize, table: &mut ResultTable) -> anyhow::Result<()> {
    tell!("\n==> up: 1 server, 2 agents, until all are Ready");
    let mut samples = Samples::default();
    for _ in 0..runs {
        let dir = folder("up");
        let begun = Instant::now();
        let up = skiff(&["up", "--servers", "1", "--agents", "2"], &dir).await;
        let took = begun.elapsed();
        // Always clean up, because a failed start may leave a partial cluster.
        skiff(&["down"], &dir).await?;
        up?;
        samples.add(took);
    }
    table.times("up, 1 server and 2 agents, all Ready", &samples);
    Ok(())
}

async fn skiff(args: &[&str], dir: &Path) -> anyhow::Result<()> {
    let own = skiff_daemon::process::binary().context("finding this binary")?;
    let output = Command::new(own).args(args).arg("--dir").arg(dir).output().await.context("running skiff")?;
    ensure!(output.status.success(), "skiff {}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr));
    Ok(())
}
