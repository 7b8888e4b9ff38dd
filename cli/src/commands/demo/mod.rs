//! `skiff demo`: an end-to-end demonstration with checks, on a local cluster.
//!
//! It starts three servers and three agents in separate network namespaces and applies `manifests/demo`. While two pods
//! send 200 requests a second, it scales, rolls out, kills the leader, loses a node and kills a container. It also runs
//! a Job, and a fenced StatefulSet that leaves the lost node without ever running twice. Each step prints its
//! measurements, and the exit code reports whether all checks passed.

pub mod client;
mod report;
mod steps;
pub mod traffic;
pub mod writer;

use super::cluster::{ClusterSpec, LocalCluster};
use client::DemoClient;
use report::DemoReport;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

/// Run an end-to-end demo with checks on this machine
#[derive(clap::Args, Debug)]
pub struct DemoArgs {
    /// Leave the cluster running afterwards
    #[arg(long)]
    keep: bool,
    /// Cluster directory [default: a new temporary directory]
    #[arg(long)]
    dir: Option<PathBuf>,
}

/// Runs the demo. The cluster is always removed afterwards, unless `--keep` is set.
pub async fn run(args: DemoArgs) -> anyhow::Result<ExitCode> {
    let begun = Instant::now();
    let dir =
        args.dir.clone().unwrap_or_else(|| std::env::temp_dir().join(format!("skiff-demo-{}", std::process::id())));
    let shape = ClusterSpec {
        dir,
        servers: 3,
        agents: 3,
        tied: !args.keep,
        uplink: false,
        families: Default::default(),
        registries: Default::default(),
    };
    report::step("three servers and three agents, each a process in a separate network namespace");
    let cluster = LocalCluster::start(&shape).await?;
    let mut report = DemoReport::default();
    report.time("cluster of 3 servers and 3 agents ready", begun.elapsed(), None);
    let played = tokio::select! {
        played = run_steps(&cluster, &mut report) => played,
        _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted")),
    };
    if let Err(e) = played {
        report.aborted(&format!("{e:#}"));
    }
    report.time("total demo time", begun.elapsed(), Some(std::time::Duration::from_secs(90)));
    if args.keep {
        tell!("\nexport KUBECONFIG={}", cluster.dir.join("kubeconfig").display());
        tell!("skiff down --dir {}   # when you are done", cluster.dir.display());
    } else {
        if report.failed() && std::env::var_os("SKIFF_DEMO_LOGS").is_some() {
            save_logs(&cluster.dir);
        }
        cluster.host.shutdown()?;
    }
    report.print();
    Ok(if report.failed() { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Copies the process logs next to the cluster directory before it is removed.
fn save_logs(dir: &std::path::Path) {
    let to = dir.with_extension("logs");
    let _ = std::fs::create_dir_all(&to);
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.path().extension().is_some_and(|e| e == "log") {
            let _ = std::fs::copy(entry.path(), to.join(entry.file_name()));
        }
    }
    tell!("the logs are in {}", to.display());
}

async fn run_steps(cluster: &LocalCluster, report: &mut DemoReport) -> anyhow::Result<()> {
    let world = DemoClient::new(cluster);
    steps::deploy(&world, report).await?;
    steps::start_traffic(&world, report).await?;
    steps::scale(&world, report).await?;
    steps::roll_out(&world, report).await?;
    steps::kill_leader(&world, report).await?;
    steps::run_job(&world, report).await?;
    let lost = steps::lose_node(&world, report).await?;
    steps::fence(&world, report, &lost).await?;
    steps::restore_node(&world, report, &lost).await?;
    steps::kill_container(&world, report).await
}
