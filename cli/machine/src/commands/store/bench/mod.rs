//! `skiff store bench`: benchmarks any etcd v3 server, or compares Skiff's store with etcd.
//!
//! A comparison uses fresh data directories on the same disk and runs each load on one server right after the other. It
//! reports throughput, latency, server CPU time per operation, and a floor: a no-op call over the same connections.
//!
//! | Module | Contents |
//! |---|---|
//! | `wire`, `pool` | The load generator's HTTP/2 client |
//! | `load`, `watch` | Closed-loop workloads |
//! | `keys` | A large store: memory, snapshots and restart |
//! | `in_process` | The store without gRPC |
//! | `failover` | Three members, with killed or frozen leaders |
//! | `servers`, `measure` | The servers under test, and their metrics |

mod failover;
mod in_process;
mod keys;
mod load;
mod measure;
mod pool;
mod request;
mod servers;
mod watch;
mod wire;

use anyhow::Context as _;
use failover::ThreeMemberCluster;
use load::Workload;
use measure::LoadResult;
use nix::sys::signal::Signal;
use request::BenchTarget;
use servers::{Server, ServerKind, members};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Benchmark an etcd v3 server, or compare Skiff's store with etcd
#[derive(clap::Args)]
pub struct BenchArgs {
    /// Benchmark to run
    #[arg(value_enum, default_value = "loads")]
    what: Benchmark,
    /// Client address of a running server; for `loads` only
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "etcd")]
    endpoint: Option<String>,
    /// PID of that server, to measure its CPU time
    #[arg(long, requires = "endpoint")]
    pid: Option<u32>,
    /// Start Skiff's store and this etcd binary, and compare them
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "etcd")]
    etcd: Option<PathBuf>,
    /// Number of connections that the clients share
    #[arg(long, default_value_t = 8)]
    connections: usize,
    /// Duration of each load in seconds
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Value size in bytes
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=32768))]
    value_bytes: u32,
    /// Number of watchers in the fan-out load
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    watchers: u32,
    /// Number of keys for `keys`
    #[arg(long, default_value_t = 1_000_000)]
    keys: usize,
    /// Number of leader kills, and of leader freezes, for `failover`
    #[arg(long, default_value_t = 20)]
    rounds: usize,
    /// Run only the loads whose name contains one of these strings
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Parent directory for the data directories
    #[arg(long)]
    dir: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Benchmark {
    /// No-op calls, puts, gets, ranges, transactions, leases and watches from closed-loop clients
    Loads,
    /// A store with many keys: fill time, memory, longest put during a snapshot, and restart time after a kill
    Keys,
    /// Puts into Skiff's store without gRPC, in this process
    Inside,
    /// Puts through the leader of three members on this machine
    Members,
    /// Three members: write unavailability after the leader is killed (SIGKILL) or frozen (SIGSTOP)
    Failover,
}

impl BenchArgs {
    fn loads(&self) -> Vec<Workload> {
        let workloads = [Workload::Floor(1), Workload::Floor(64), Workload::Floor(256)]
            .into_iter()
            .chain([1, 64, 256, 1000].map(Workload::Put))
            .chain([1, 64, 256].map(Workload::Get))
            .chain([1, 64].map(Workload::GetSerializable))
            .chain([
                Workload::Range(8),
                Workload::Txn(1),
                Workload::Txn(64),
                Workload::Mixed(64),
                Workload::LeaseChurn(64),
            ])
            .chain([1, 16].map(|in_flight| Workload::Watch(self.watchers as usize, in_flight)));
        let is_selected =
            |load: &Workload| self.only.is_empty() || self.only.iter().any(|filter| load.name().contains(filter));
        workloads.filter(is_selected).collect()
    }

    fn value_bytes(&self) -> usize {
        self.value_bytes as usize
    }

    /// Returns Skiff's store, and etcd if requested.
    fn server_kinds(&self) -> Vec<ServerKind> {
        std::iter::once(ServerKind::Skiff).chain(self.etcd.clone().map(ServerKind::Etcd)).collect()
    }
}

/// Measures and prints.
pub async fn run(args: BenchArgs) -> anyhow::Result<()> {
    let dir = args.dir.clone().unwrap_or_else(std::env::temp_dir);
    if let Benchmark::Inside = args.what {
        println!("{}", LoadResult::HEADER);
        for tasks in [1, 64, 256, 1000] {
            let duration = Duration::from_secs(args.seconds);
            println!("{}", in_process::run(&dir, tasks, args.value_bytes(), duration).await?.line("skiff"));
        }
        return Ok(());
    }

    tokio::task::spawn_blocking(move || match args.what {
        Benchmark::Loads | Benchmark::Inside => compare(&args, &dir),
        Benchmark::Keys => {
            args.server_kinds().iter().try_for_each(|kind| keys::run(kind, &dir, args.keys, args.value_bytes()))
        }
        Benchmark::Members => compare_clusters(&args, &dir),
        Benchmark::Failover => {
            args.server_kinds().iter().try_for_each(|kind| measure_failover(kind, &dir, args.rounds))
        }
    })
    .await?
}

fn compare(args: &BenchArgs, dir: &Path) -> anyhow::Result<()> {
    let mut servers = Vec::new();
    match &args.endpoint {
        Some(endpoint) => servers.push(Server::running(endpoint, args.pid)),
        None => {
            for kind in args.server_kinds() {
                let member = members(&kind, 1, dir)?.pop().context("no member")?;
                servers.push(member.start()?);
            }
        }
    }

    println!("{}", LoadResult::HEADER);
    for load in args.loads() {
        measure_each(&servers, |server| {
            let mut target = BenchTarget::new(&server.endpoint, args.connections, args.value_bytes())?;
            load.run(&mut target, Duration::from_secs(args.seconds), Some(server))
        })?;
    }
    Ok(())
}

/// Measures each server, and prints the ratio if there are two.
fn measure_each<S: Named>(servers: &[S], measure: impl Fn(&S) -> anyhow::Result<LoadResult>) -> anyhow::Result<()> {
    let mut results = Vec::new();
    for server in servers {
        let measured = measure(server)?;
        println!("{}", measured.line(server.name()));
        results.push(measured);
    }
    if let [skiff, etcd] = &results[..] {
        println!("{}", skiff.ratio(etcd));
    }
    Ok(())
}

trait Named {
    fn name(&self) -> &str;
}

impl Named for Server {
    fn name(&self) -> &str {
        &self.name
    }
}

impl Named for ThreeMemberCluster {
    fn name(&self) -> &str {
        self.name()
    }
}

fn compare_clusters(args: &BenchArgs, dir: &Path) -> anyhow::Result<()> {
    let clusters = args
        .server_kinds()
        .iter()
        .map(|kind| ThreeMemberCluster::start(kind, dir))
        .collect::<anyhow::Result<Vec<_>>>()?;

    println!("{}", LoadResult::HEADER);
    for clients in [1, 64, 256] {
        let duration = Duration::from_secs(args.seconds);
        measure_each(&clusters, |cluster| cluster.puts(clients, args.connections, args.value_bytes(), duration))?;
    }
    Ok(())
}

fn measure_failover(kind: &ServerKind, dir: &Path, rounds: usize) -> anyhow::Result<()> {
    let mut cluster = ThreeMemberCluster::start(kind, dir)?;
    for (signal, fault) in [(Signal::SIGKILL, "killed"), (Signal::SIGSTOP, "frozen")] {
        let outages = cluster.outages(signal, rounds)?;
        println!("{}", failover::line(cluster.name(), fault, &outages)?);
    }
    Ok(())
}
