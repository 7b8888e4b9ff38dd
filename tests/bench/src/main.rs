//! `skiff-bench`: the benchmarks of `docs/benchmarks.md`.
//!
//! Each benchmark starts a local cluster, repeats its measurement, prints medians and tails, and removes the cluster. It asserts nothing.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

#[macro_use(tell)]
extern crate skiff_cli;

mod api;
mod containers;
mod definitions;
mod fixture;
mod idle;
mod leader;
mod node;
mod pods;
mod samples;
mod scale;
mod server;
mod start;
mod traffic;
mod up;

use fixture::{cluster, folder};
use samples::Table;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// Measure this machine's clusters
#[derive(clap::Parser, Debug)]
struct BenchArgs {
    /// The skiff binary to measure [default: the one beside this program]
    #[arg(long, value_name = "PATH")]
    skiff: Option<PathBuf>,
    /// What to measure; everything but api, definitions, scale, containers, pods and traffic when nothing is named
    #[arg(value_enum)]
    what: Vec<What>,
    /// How often, in place of each measurement's own number
    #[arg(long)]
    runs: Option<usize>,
    /// How long a cluster rests before it is looked at (api, definitions, idle, scale), seconds
    #[arg(long, default_value_t = 60)]
    rest_s: u64,
    /// Fake nodes (scale: 5000); Node objects that are there beside the pods (api: none)
    #[arg(long)]
    nodes: Option<usize>,
    /// Pods of all Deployments together (scale)
    #[arg(long, default_value_t = 100_000)]
    pods: usize,
    /// A server that runs already, whichever speaks the Kubernetes API (api)
    #[arg(long)]
    kubeconfig: Option<PathBuf>,
    /// A process of that server, whose time and memory are told; several times for several (api)
    #[arg(long = "pid")]
    pids: Vec<i32>,
    /// Pods that are created, read, changed and deleted (api)
    #[arg(long, default_value_t = 5000)]
    objects: usize,
    /// Clients that do so at the same time (api)
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Milliseconds between two heartbeats of a fake node, at most 1000 (scale)
    #[arg(long, default_value_t = 250)]
    beat_ms: u64,
    /// An OCI runtime that does the same in the same run; several times for several (containers)
    #[arg(long, value_name = "PROGRAM")]
    beside: Vec<PathBuf>,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum What {
    /// `skiff up` with 1 server and 2 agents until all are Ready
    Up,
    /// A pod from apply to Running, its image present
    Start,
    /// kill -9 of the leader until the next acknowledged write
    Leader,
    /// Loss of a node until its endpoints are withdrawn and its pods replaced
    Node,
    /// Memory and processor time of an idle server and idle agents
    Idle,
    /// What an API server answers in a second, and what that costs it
    Api,
    /// A thousand kinds that users define
    Definitions,
    /// A container from its creation to its removal, without a cluster; needs /bin/busybox
    Containers,
    /// One node with many pods: how many a second, what they cost, exec, claims; needs /bin/busybox
    Pods,
    /// One server with thousands of fake nodes and their pods
    Scale,
    /// A million requests through rollouts, drains and deaths of the leader; nine minutes
    Traffic,
}

fn main() -> anyhow::Result<ExitCode> {
    // The container benchmark starts its pod helpers from this binary.
    skiff_runtime::maybe_run_helper();
    skiff_identity::install_crypto();
    let args = <BenchArgs as clap::Parser>::parse();
    let skiff = args.skiff.clone().unwrap_or(std::env::current_exe()?.with_file_name("skiff"));
    anyhow::ensure!(skiff.is_file(), "{} does not exist; build skiff, or name it with --skiff", skiff.display());
    skiff_daemon::process::set_binary(std::path::absolute(skiff)?);
    skiff_daemon::process::block_on(2, run(args))
}

/// Measures, one thing after the other. Whatever happens, clusters go when it ends.
async fn run(args: BenchArgs) -> anyhow::Result<ExitCode> {
    let all = [What::Up, What::Start, What::Leader, What::Node, What::Idle];
    let what = if args.what.is_empty() { all.to_vec() } else { args.what.clone() };
    let mut table = Table::default();
    let measured = tokio::select! {
        measured = measure(&what, &args, &mut table) => measured,
        _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted")),
    };
    table.print();
    measured?;
    Ok(ExitCode::SUCCESS)
}

async fn measure(what: &[What], args: &BenchArgs, table: &mut Table) -> anyhow::Result<()> {
    let runs = |own: usize| args.runs.unwrap_or(own).max(1);
    for what in what {
        match what {
            What::Up => up::measure(runs(10), table).await?,
            What::Start => start::measure(runs(50), table).await?,
            What::Containers => containers::measure(runs(200), &args.beside, table).await?,
            What::Pods => pods::measure(runs(1000), table).await?,
            What::Traffic => traffic::measure(runs(1_000_000), table).await?,
            What::Leader => leader::measure(runs(100), table).await?,
            What::Node => node::measure(runs(20), table).await?,
            What::Idle => idle::measure(Duration::from_secs(args.rest_s), table).await?,
            What::Api => {
                let load = api::Load {
                    kubeconfig: args.kubeconfig.clone(),
                    pids: args.pids.clone(),
                    pods: args.objects.max(1),
                    nodes: args.nodes.unwrap_or(0),
                    clients: args.clients,
                    rest: Duration::from_secs(args.rest_s),
                };
                api::measure(load, table).await?;
            }
            What::Definitions => {
                definitions::measure(runs(1000), Duration::from_secs(args.rest_s), table).await?;
            }
            What::Scale => {
                let (nodes, &BenchArgs { pods, beat_ms, rest_s, .. }) = (args.nodes.unwrap_or(5000), args);
                let (beat, rest) = (Duration::from_millis(beat_ms), Duration::from_secs(rest_s));
                scale::measure(scale::Size { nodes, pods, beat, rest }, table).await?;
            }
        }
    }
    Ok(())
}
