//! Benchmark of the time that `skiff up` takes to start a local cluster in an empty directory.

use super::fixture::{folder, skiff};
use super::samples::{ResultTable, Samples};
use std::time::Instant;

pub async fn measure(runs: usize, table: &mut ResultTable) -> anyhow::Result<()> {
    outln!("\n==> up: 1 server, 2 agents, until all are Ready");
    let mut samples = Samples::default();
    let run = |args: &'static [&str]| tokio::task::spawn_blocking(move || skiff(args, Some(&folder("up"))));

    for _ in 0..runs {
        let start = Instant::now();
        let up = run(&["up", "--servers", "1", "--agents", "2"]).await?;
        let elapsed = start.elapsed();

        // Always clean up, because a failed start may leave a partial cluster.
        run(&["down"]).await??;
        up?;
        samples.add(elapsed);
    }

    table.times("up, 1 server and 2 agents, all Ready", &samples);
    Ok(())
}
