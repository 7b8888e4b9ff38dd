//! How much an API server answers, and what that costs it: pods are created, read, patched, applied, watched, listed and deleted by many clients at once.
//!
//! It speaks nothing but the Kubernetes API, so it measures every server that does: with `--kubeconfig` one that runs already (and with `--pid` what its processes use),
//! otherwise one that is made for it. No scheduler takes the pods, no node runs them: the server's own work is what is left.

mod drive;
mod requests;
mod watchers;
mod webhook;

use super::folder;
use super::samples::{Samples, Table};
use super::server::{Server, Used};
use anyhow::Context as _;
use drive::Drivers;
use requests::Pods;
use skiff_client::Api;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Who lists by a label at the same time, how often in whole, and how often everything is listed.
const LISTERS: usize = 8;
const LABEL_LISTS: usize = 400;
const WHOLE_LISTS: usize = 20;
const WATCHERS: usize = 200;
/// Changes that every watcher hears of.
const WATCHED: usize = 500;

pub struct Load {
    /// The server that is measured; None makes one.
    pub kubeconfig: Option<PathBuf>,
    /// Its processes, such as an API server and its etcd.
    pub pids: Vec<i32>,
    pub pods: usize,
    /// Node objects that are there meanwhile.
    pub nodes: usize,
    pub clients: usize,
    /// Before the memory of a server is read that has nothing to do.
    pub rest: Duration,
}

pub async fn measure(load: Load, table: &mut Table) -> anyhow::Result<()> {
    let Some(kubeconfig) = &load.kubeconfig else {
        let server = Server::start(&folder("api")).await?;
        return drive(&server.api, &[server.pid()], &load, table).await;
    };
    drive(&Api::from_kubeconfig(kubeconfig)?, &load.pids, &load, table).await
}

/// What is measured, and what the server has used at each moment.
struct Meter<'a> {
    pids: &'a [i32],
    table: &'a mut Table,
    before: Used,
}

impl Meter<'_> {
    /// One step: so many operations in so long, and what each cost the server.
    fn step(&mut self, what: &str, count: usize, took: Duration) -> anyhow::Result<()> {
        let used = Used::of(self.pids)?;
        let cost = (used.processor - self.before.processor).as_secs_f64() * 1000.0 / count as f64;
        let rate = count as f64 / took.as_secs_f64();
        let words = match self.pids {
            [] => format!("{rate:.0} a second"),
            _ => format!("{rate:.0} a second, {cost:.3} ms of the server each, {:.0} MB", used.memory_mb),
        };
        self.table.once(what, words);
        self.before = used;
        Ok(())
    }

    fn memory(&mut self, when: &str) -> anyhow::Result<()> {
        if !self.pids.is_empty() {
            let used = Used::of(self.pids)?;
            self.table.once(when, format!("{:.0} MB", used.memory_mb));
        }
        Ok(())
    }
}

async fn drive(api: &Api, pids: &[i32], load: &Load, table: &mut Table) -> anyhow::Result<()> {
    let pods = Pods::in_new_namespace(api).await?;
    let result = drive_pods(api, &pods, pids, load, table).await;
    // What is left of a run that failed goes with its namespace, where somebody ends namespaces.
    let gone = api.delete(&pods.namespace_path(), &serde_json::json!({})).await;
    if load.nodes > 0 {
        api.delete(&pods.nodes_path(), &serde_json::json!({}))
            .await
            .context("deleting the nodes of the measurement")?;
    }
    result.and(gone.map(drop).context("deleting the namespace of the measurement"))
}

async fn drive_pods(api: &Api, pods: &Pods, pids: &[i32], load: &Load, table: &mut Table) -> anyhow::Result<()> {
    let Load { pods: count, clients, rest, .. } = *load;
    Drivers::connect(api, clients).await?.all(load.nodes, |n| pods.create_node(n)).await?;
    tokio::time::sleep(rest).await;
    let begun = Used::of(pids)?;
    let mut meter = Meter { pids, table, before: begun };
    meter.memory("idle")?;
    let drivers = Drivers::connect(api, clients).await?;
    meter.step("create", count, drivers.all(count, |n| pods.create(n)).await?)?;
    meter.step("get", count, drivers.all(count, |n| pods.get(n)).await?)?;
    meter.step("patch", count, drivers.all(count, |n| pods.patch(n)).await?)?;
    meter.step("apply", count, drivers.all(count, |n| pods.apply(n)).await?)?;
    let listers = Drivers::connect(api, LISTERS).await?;
    let took = listers.all(LABEL_LISTS, |n| pods.list_by_label(n)).await?;
    meter.step(&format!("list by a label, {} of {count}", count / pods.groups()), LABEL_LISTS, took)?;
    let one = Drivers::connect(api, 1).await?;
    let (mut samples, whole) = (Samples::default(), Instant::now());
    for _ in 0..WHOLE_LISTS {
        samples.add(one.all(1, |_| pods.list()).await?);
    }
    meter.table.times("list of all, one client", &samples);
    meter.step("list of all", WHOLE_LISTS, whole.elapsed())?;
    let changed = WATCHED.min(count);
    let took = watchers::hear(api, pods, WATCHERS, changed, &drivers).await?;
    meter.step(&format!("watch events, {WATCHERS} watchers"), changed * WATCHERS, took)?;
    meter.step("delete", count, drivers.all(count, |n| pods.delete(n)).await?)?;
    if !pids.is_empty() {
        let whole = meter.before.processor - begun.processor;
        meter.table.once("all of it: processor time of the server", format!("{:.1} s", whole.as_secs_f64()));
    }
    tokio::time::sleep(rest).await;
    meter.memory(&format!("{} s after the deletion", rest.as_secs()))?;
    // A server whose processes are known is on this machine.
    if pids.is_empty() { Ok(()) } else { webhook::measure(api, pods, table).await }
}
