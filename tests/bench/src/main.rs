//! `skiff-bench`: the benchmarks behind `skiff bench`.
//!
//! Each benchmark starts a local cluster, repeats its measurement, prints medians and tails, and removes the cluster.
//! It asserts nothing.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

#[macro_use(outln)]
extern crate skiff_console;

mod agents;
mod api;
mod backup;
mod containers;
mod definitions;
mod fixture;
mod idle;
#[path = "../../scenarios/json.rs"]
mod json;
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
use samples::ResultTable;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// Run benchmarks on this machine
#[derive(clap::Parser, Debug)]
struct BenchArgs {
    /// The skiff binary to measure [default: the one beside this program]
    #[arg(long, value_name = "PATH")]
    skiff: Option<PathBuf>,
    /// Benchmarks to run [default: up, start, leader, node and idle]
    #[arg(value_enum)]
    what: Vec<Benchmark>,
    /// Number of runs, overriding each benchmark's default
    #[arg(long)]
    runs: Option<usize>,
    /// Seconds that a cluster idles before it is measured (api, definitions, idle, scale)
    #[arg(long, default_value_t = 60)]
    rest_s: u64,
    /// Number of fake nodes (scale: default 5000), agents (agents: default 10) or Node objects (api: default 0)
    #[arg(long)]
    nodes: Option<usize>,
    /// Total number of pods across Deployments (scale: default 100000; agents: default 1000)
    #[arg(long)]
    pods: Option<usize>,
    /// Kubeconfig of an existing Kubernetes API server to measure (api)
    #[arg(long)]
    kubeconfig: Option<PathBuf>,
    /// PID of a server process whose CPU time and memory are reported; may be repeated (api)
    #[arg(long = "pid")]
    pids: Vec<i32>,
    /// Number of pods to create, read, update and delete (api)
    #[arg(long, default_value_t = 5000)]
    objects: usize,
    /// Number of concurrent clients (api)
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Heartbeat interval of a fake node in milliseconds, at most 1000 (scale)
    #[arg(long, default_value_t = 250)]
    beat_ms: u64,
    /// OCI runtime to compare against in the same run; may be repeated (containers)
    #[arg(long, value_name = "PROGRAM")]
    beside: Vec<PathBuf>,
    /// Skip the steps that `--json` has no figure for, and with `--rest-s 0` the deletion (pods, scale)
    #[arg(long)]
    brief: bool,
    /// Append the main figures to this file, as one line with a JSON object of numbers
    #[arg(long, value_name = "PATH")]
    json: Option<PathBuf>,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Benchmark {
    /// `skiff up` with 1 server and 2 agents until all are Ready
    Up,
    /// Pod start latency from apply to Running, with the image cached
    Start,
    /// kill -9 of the leader until the next acknowledged write
    Leader,
    /// Loss of a node until its endpoints are withdrawn and its pods replaced
    Node,
    /// Memory and CPU time of an idle server and idle agents
    Idle,
    /// API server throughput and its CPU and memory cost
    Api,
    /// Write latency during a backup of 100,000 objects, and its restore
    Backup,
    /// A thousand CRDs
    Definitions,
    /// Container lifecycle from creation to removal, without a cluster; needs /bin/busybox
    Containers,
    /// One node with many pods: churn, overhead, exec and PVCs; needs /bin/busybox
    Pods,
    /// A Deployment of 1,000 pods on ten real agents; needs /bin/busybox
    Agents,
    /// One server with thousands of fake nodes and their pods
    Scale,
    /// A million requests during rollouts, drains and leader failures; takes nine minutes
    Traffic,
}

fn main() -> anyhow::Result<ExitCode> {
    // The container benchmark starts its pod helpers from this binary.
    skiff_runtime::maybe_run_helper();

    // A local cluster starts its supervisor from this binary too.
    if let [command, spec] = &std::env::args_os().skip(1).collect::<Vec<_>>()[..]
        && command == "local-supervisor"
    {
        return skiff_local::supervisor_main(spec.as_ref()).map(|()| ExitCode::SUCCESS);
    }

    skiff_identity::install_crypto();
    let args = <BenchArgs as clap::Parser>::parse();
    let skiff = args.skiff.clone().unwrap_or(std::env::current_exe()?.with_file_name("skiff"));
    anyhow::ensure!(skiff.is_file(), "{} does not exist; build skiff, or name it with --skiff", skiff.display());
    skiff_base::process::set_binary(std::path::absolute(skiff)?);

    skiff_daemon::process::block_on(2, run(args))
}

/// Runs the benchmarks in sequence. Their clusters are always removed.
async fn run(args: BenchArgs) -> anyhow::Result<ExitCode> {
    let defaults = [Benchmark::Up, Benchmark::Start, Benchmark::Leader, Benchmark::Node, Benchmark::Idle];
    let benchmarks = if args.what.is_empty() { defaults.to_vec() } else { args.what.clone() };

    let mut table = ResultTable::default();
    let result = tokio::select! {
        result = measure(&benchmarks, &args, &mut table) => result,
        _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted")),
    };

    fixture::remove_untied();
    table.print();
    result?;

    if let Some(path) = &args.json {
        table.append_figures(path)?;
    }
    Ok(ExitCode::SUCCESS)
}

async fn measure(benchmarks: &[Benchmark], args: &BenchArgs, table: &mut ResultTable) -> anyhow::Result<()> {
    let runs = |default: usize| args.runs.unwrap_or(default).max(1);

    for benchmark in benchmarks {
        match benchmark {
            Benchmark::Up => up::measure(runs(10), table).await?,
            Benchmark::Start => start::measure(runs(50), table).await?,
            Benchmark::Containers => containers::measure(runs(200), &args.beside, table).await?,
            Benchmark::Backup => backup::measure(runs(5), table).await?,
            Benchmark::Pods => pods::measure(runs(1000), args.brief, table).await?,
            Benchmark::Agents => agents::measure(args.nodes.unwrap_or(10), args.pods.unwrap_or(1000), table).await?,
            Benchmark::Traffic => traffic::measure(runs(1_000_000), table).await?,
            Benchmark::Leader => leader::measure(runs(100), table).await?,
            Benchmark::Node => node::measure(runs(20), table).await?,
            Benchmark::Idle => idle::measure(Duration::from_secs(args.rest_s), table).await?,
            Benchmark::Api => {
                let load = api::ApiLoad {
                    kubeconfig: args.kubeconfig.clone(),
                    pids: args.pids.clone(),
                    pods: args.objects.max(1),
                    nodes: args.nodes.unwrap_or(0),
                    clients: args.clients,
                    rest: Duration::from_secs(args.rest_s),
                };
                api::measure(load, table).await?;
            }
            Benchmark::Definitions => {
                definitions::measure(runs(1000), Duration::from_secs(args.rest_s), table).await?;
            }
            Benchmark::Scale => {
                let nodes = args.nodes.unwrap_or(5000);
                let pods = args.pods.unwrap_or(100_000);
                let beat = Duration::from_millis(args.beat_ms);
                let rest = Duration::from_secs(args.rest_s);
                scale::measure(scale::ScaleParams { nodes, pods, beat, rest, is_brief: args.brief }, table).await?;
            }
        }
    }
    Ok(())
}
