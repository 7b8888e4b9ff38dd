//! `skiff demo`: an end-to-end demonstration with checks, on a local cluster.
//!
//! It starts three servers and three agents in separate network namespaces and applies `manifests/demo`. While three
//! pods send 300 requests a second, it scales, rolls out, kills the leader, loses a node and kills a container. It also
//! runs a Job, and a fenced StatefulSet that leaves the lost node without ever running twice. Each step prints its
//! measurements, and the exit code reports whether all checks passed.

pub mod client;
mod cpu_weight;
mod guide;
mod report;
mod steps;
mod storage;
mod sudo;
pub mod traffic;
pub mod writer;

use crate::local_cluster::{ClusterSpec, LocalCluster};
use client::DemoClient;
use guide::Guide;
use report::DemoReport;
use skiff_cluster::dashboard::ServeArgs;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Run an end-to-end demo with checks on this machine; it calls sudo unless you are root
#[derive(clap::Args, Debug)]
#[command(mut_arg("port", |arg| arg.requires("dashboard")), mut_arg("no_open", |arg| arg.requires("dashboard")))]
pub struct DemoArgs {
    /// Leave the cluster running afterwards
    #[arg(long)]
    keep: bool,
    /// Cluster directory [default: a new temporary directory]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Show the demo in the dashboard, slowly and with a caption for each step
    #[arg(long)]
    dashboard: bool,
    /// Instead, pull the plug under PostgreSQL on replicated storage; this downloads packages and needs 10 GB of disk
    #[arg(long)]
    storage: bool,
    /// Report how long each step takes without failing a slow one, as on a busy machine
    #[arg(long)]
    no_time_limits: bool,
    #[command(flatten)]
    serve: ServeArgs,
}

/// Runs the demo. The cluster is always removed afterwards, unless `--keep` is set.
pub async fn run(args: DemoArgs) -> anyhow::Result<ExitCode> {
    sudo::become_root()?;

    let started_at = Instant::now();
    let dir =
        args.dir.clone().unwrap_or_else(|| std::env::temp_dir().join(format!("skiff-demo-{}", std::process::id())));
    let spec = ClusterSpec {
        dir,
        servers: 3,
        agents: 3,
        tied: !args.keep,
        uplink: false,
        families: Default::default(),
        registries: Default::default(),
    };

    report::step("three servers and three agents, each a process in a separate network namespace");
    let cluster = LocalCluster::start(&spec).await?;
    let mut report = DemoReport::new(!args.no_time_limits);
    report.time("cluster of 3 servers and 3 agents ready", started_at.elapsed(), None);

    let mut guide = Guide::default();
    let mut is_interrupted = false;
    let scenario = async {
        if args.dashboard {
            guide.open(cluster.api.clone(), &args.serve).await?;
        }
        let _weight = cpu_weight::raise(cluster.host.instance())
            .inspect_err(|error| outln!("warning: requests may time out on a busy machine: {error:#}"));

        if args.storage {
            storage::run(&cluster, &guide, &mut report).await
        } else {
            run_steps(&cluster, &guide, &mut report).await
        }
    };
    let outcome = tokio::select! {
        outcome = scenario => outcome,
        _ = tokio::signal::ctrl_c() => {
            is_interrupted = true;
            Err(anyhow::anyhow!("interrupted"))
        }
    };

    let last_caption = match &outcome {
        Ok(()) => {
            "That was the demo. The Timeline page has the duration of every step. Ctrl-C in the terminal ends it."
        }
        Err(_) => "A step of the demo failed. The terminal shows why, and Ctrl-C there ends the demo.",
    };
    if let Err(error) = outcome {
        report.aborted(&format!("{error:#}"));
    }
    report.time(
        "total demo time",
        started_at.elapsed(),
        (!args.dashboard && !args.storage).then_some(Duration::from_secs(90)),
    );
    if !is_interrupted {
        guide.finish(last_caption).await;
    }

    if args.keep {
        outln!("\nexport KUBECONFIG={}", cluster.dir.join("kubeconfig").display());
        outln!("skiff down --dir {}   # when you are done", cluster.dir.display());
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
    let log_dir = dir.with_extension("logs");
    let _ = std::fs::create_dir_all(&log_dir);
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.path().extension().is_some_and(|extension| extension == "log") {
            let _ = std::fs::copy(entry.path(), log_dir.join(entry.file_name()));
        }
    }
    outln!("the logs are in {}", log_dir.display());
}

async fn run_steps(cluster: &LocalCluster, guide: &Guide, report: &mut DemoReport) -> anyhow::Result<()> {
    let demo = DemoClient::new(cluster);
    guide.announce("Deploying a web server. Its three pods spread over the three nodes.").await;
    steps::deploy(&demo, report).await?;

    guide.announce("Clients start to send 300 requests a second, through the Service and an Ingress.").await;
    steps::start_traffic(&demo, report).await?;

    guide.announce("Scaling from three pods to six. Each gets traffic once it is ready.").await;
    steps::scale(&demo, report).await?;

    guide.announce("Rolling out version 2, one pod at a time. No request should fail.").await;
    steps::roll_out(&demo, report).await?;

    guide.announce("Killing the Raft leader. Another server takes over, and the pods keep serving.").await;
    steps::kill_leader(&demo, report).await?;

    guide.announce("Running a Job of three pods, two at a time.").await;
    steps::run_job(&demo, report).await?;

    guide
        .announce("Cutting off node a3. Its endpoints are withdrawn after a second, and spares start elsewhere.")
        .await;
    let lost = steps::lose_node(&demo, report).await?;

    // The next step's time counts from the loss of the node, so there is no pause.
    guide.caption("queue-0 must never run twice. Node a3 freezes it, and only then another node starts it.");
    steps::fence(&demo, report, &lost).await?;

    guide.announce("Node a3 returns. Its pods never stopped, so they get traffic again and the spares go.").await;
    steps::restore_node(&demo, report, &lost).await?;

    guide.announce("Killing a container. It restarts in place.").await;
    steps::kill_container(&demo, report).await
}
