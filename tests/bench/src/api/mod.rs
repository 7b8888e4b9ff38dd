//! API server throughput benchmark: concurrent clients create, get, patch, apply, watch, list and delete pods.
//!
//! It uses only the Kubernetes API, so `--kubeconfig` can point it at any server (and `--pid` reports that server's
//! resource usage). Otherwise it starts a Skiff server. The pods are never scheduled, so only the API server's work is
//! measured.

mod drive;
mod requests;
mod watchers;
mod webhook;

use super::folder;
use super::samples::{ResultTable, Samples};
use super::server::{BenchServer, ProcessUsage};
use anyhow::Context as _;
use drive::ClientPool;
use requests::PodRequests;
use skiff_client::Api;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The number of concurrent listers, of label-selected lists and of full lists.
const LISTERS: usize = 8;
const LABEL_LISTS: usize = 400;
const FULL_LISTS: usize = 20;
const WATCHERS: usize = 200;
/// The number of changes that every watcher receives.
const WATCHED: usize = 500;

pub struct ApiLoad {
    /// The server to measure; `None` starts one.
    pub kubeconfig: Option<PathBuf>,
    /// The server's processes, such as an API server and its etcd.
    pub pids: Vec<i32>,
    pub pods: usize,
    /// The number of Node objects to create first.
    pub nodes: usize,
    pub clients: usize,
    /// Idle time before the server's memory is measured.
    pub rest: Duration,
}

pub async fn measure(load: ApiLoad, table: &mut ResultTable) -> anyhow::Result<()> {
    let Some(kubeconfig) = &load.kubeconfig else {
        let server = BenchServer::start(&folder("api")).await?;
        return drive(&server.api, &[server.pid()], &load, table).await;
    };
    drive(&Api::from_kubeconfig(kubeconfig)?, &load.pids, &load, table).await
}

/// Records results and the server's resource usage after each step.
struct StepMeter<'a> {
    pids: &'a [i32],
    table: &'a mut ResultTable,
    before: ProcessUsage,
}

impl StepMeter<'_> {
    /// Records one step's throughput and server cost per operation.
    fn step(&mut self, what: &str, count: usize, elapsed: Duration) -> anyhow::Result<()> {
        let usage = ProcessUsage::of(self.pids)?;
        let cpu_ms = (usage.cpu_time - self.before.cpu_time).as_secs_f64() * 1000.0 / count as f64;
        let rate = count as f64 / elapsed.as_secs_f64();
        let result = match self.pids {
            [] => format!("{rate:.0} a second"),
            _ => format!("{rate:.0} a second, {cpu_ms:.3} ms of server CPU each, {:.0} MB", usage.memory_mb),
        };

        self.table.once(what, result);
        self.table.figure(what, rate);
        if !self.pids.is_empty() {
            self.table.figure(&format!("{what}: CPU"), cpu_ms);
        }

        self.before = usage;
        Ok(())
    }

    fn memory(&mut self, when: &str) -> anyhow::Result<()> {
        if !self.pids.is_empty() {
            let usage = ProcessUsage::of(self.pids)?;
            self.table.once(when, format!("{:.0} MB", usage.memory_mb));
        }
        Ok(())
    }
}

async fn drive(api: &Api, pids: &[i32], load: &ApiLoad, table: &mut ResultTable) -> anyhow::Result<()> {
    let pods = PodRequests::in_new_namespace(api).await?;
    let result = drive_pods(api, &pods, pids, load, table).await;

    // Deleting the namespace removes a failed run's leftovers, if a namespace controller runs.
    let namespace_deleted = api.delete(&pods.namespace_path(), &skiff_json::json!({})).await;
    if load.nodes > 0 {
        api.delete(&pods.nodes_path(), &skiff_json::json!({})).await.context("deleting the benchmark's nodes")?;
    }

    result.and(namespace_deleted.map(drop).context("deleting the benchmark's namespace"))
}

async fn drive_pods(
    api: &Api,
    pods: &PodRequests,
    pids: &[i32],
    load: &ApiLoad,
    table: &mut ResultTable,
) -> anyhow::Result<()> {
    let ApiLoad { pods: count, clients, rest, .. } = *load;
    ClientPool::connect(api, clients).await?.all(load.nodes, |n| pods.create_node(n)).await?;

    tokio::time::sleep(rest).await;
    let initial_usage = ProcessUsage::of(pids)?;
    let mut meter = StepMeter { pids, table, before: initial_usage };
    meter.memory("idle")?;

    let drivers = ClientPool::connect(api, clients).await?;
    meter.step("create", count, drivers.all(count, |n| pods.create(n)).await?)?;
    meter.step("get", count, drivers.all(count, |n| pods.get(n)).await?)?;
    meter.step("patch", count, drivers.all(count, |n| pods.patch(n)).await?)?;
    meter.step("apply", count, drivers.all(count, |n| pods.apply(n)).await?)?;

    let listers = ClientPool::connect(api, LISTERS).await?;
    let elapsed = listers.all(LABEL_LISTS, |n| pods.list_by_label(n)).await?;
    meter.step(&format!("list by a label, {} of {count}", count / pods.groups()), LABEL_LISTS, elapsed)?;

    let single_client = ClientPool::connect(api, 1).await?;
    let mut samples = Samples::default();
    let start = Instant::now();
    for _ in 0..FULL_LISTS {
        samples.add(single_client.all(1, |_| pods.list()).await?);
    }
    meter.table.times("full list, one client", &samples);
    meter.step("full list", FULL_LISTS, start.elapsed())?;

    let changed = WATCHED.min(count);
    let elapsed = watchers::measure(api, pods, WATCHERS, changed, &drivers).await?;
    meter.step(&format!("watch events, {WATCHERS} watchers"), changed * WATCHERS, elapsed)?;

    meter.step("delete", count, drivers.all(count, |n| pods.delete(n)).await?)?;
    if !pids.is_empty() {
        let total_cpu = meter.before.cpu_time - initial_usage.cpu_time;
        meter.table.once("total server CPU time", format!("{:.1} s", total_cpu.as_secs_f64()));
    }

    tokio::time::sleep(rest).await;
    meter.memory(&format!("{} s after the deletion", rest.as_secs()))?;

    // If the server's PIDs are known, it runs on this host.
    if pids.is_empty() { Ok(()) } else { webhook::measure(api, pods, table).await }
}
