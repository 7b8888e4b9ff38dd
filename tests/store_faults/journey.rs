//! A short, scripted round for the default suite: members are killed, frozen and partitioned under load, and the
//! history must be linearizable.
//!
//! Each step waits for a number of acknowledged writes, so a busy machine makes the round longer but not weaker.

use crate::client::{self, Expected, channel};
use crate::cluster::{Cluster, wait_until};
use crate::history::{Kind, Operation, Outcome};
use crate::members::{self, run_in};
use crate::round;
use crate::workload::{Clients, KEYS};
use anyhow::Context as _;
use nix::sys::signal::Signal;
use skiff_local::Direction;
use skiff_proto::etcd::etcdserverpb::kv_client::KvClient;
use skiff_test_support::{TIMEOUT, require_root};
use std::sync::atomic::Ordering;

const SEED: u64 = 1;
/// Enough that the other members overwrite every key while one member is away.
const WRITES_PER_STEP: u64 = 60;

pub fn run() -> anyhow::Result<()> {
    require_root();

    let summary = round::run(Cluster::start_without_disks(3)?, SEED, |cluster, clients| {
        wait_for_writes(clients)?;

        kill_leader(cluster, clients).context("killing the leader")?;
        isolate_leader(cluster, clients).context("isolating the leader")?;
        freeze_leader(cluster, clients).context("freezing the leader")?;
        isolate_follower(cluster, clients).context("isolating a follower")
    })?;

    println!("{summary}");
    Ok(())
}

fn kill_leader(cluster: &Cluster, clients: &Clients) -> anyhow::Result<()> {
    let leader = members::wait_for_leader(cluster)?;
    cluster.kill(&leader)?;
    wait_for_writes(clients)?;

    cluster.restart(&leader)?;
    wait_until_rejoined(cluster, clients, &leader)
}

fn isolate_leader(cluster: &Cluster, clients: &Clients) -> anyhow::Result<()> {
    isolate(cluster, clients, &members::wait_for_leader(cluster)?)
}

fn isolate_follower(cluster: &Cluster, clients: &Clients) -> anyhow::Result<()> {
    let leader = members::wait_for_leader(cluster)?;
    let follower = cluster.running.iter().find(|name| **name != leader).context("there is no follower")?;

    isolate(cluster, clients, follower)
}

fn isolate(cluster: &Cluster, clients: &Clients, name: &str) -> anyhow::Result<()> {
    cluster.host.cut(name, Direction::Both)?;
    wait_for_writes(clients)?;
    read_every_key(cluster, clients, name)?;

    cluster.host.heal(name)?;
    wait_until_rejoined(cluster, clients, name)
}

/// The leader resumes behind a partition, so only its own clock shows that it may have been deposed.
fn freeze_leader(cluster: &Cluster, clients: &Clients) -> anyhow::Result<()> {
    let leader = members::wait_for_leader(cluster)?;
    cluster.signal(&leader, Signal::SIGSTOP)?;
    cluster.host.cut(&leader, Direction::Both)?;
    wait_for_writes(clients)?;

    cluster.signal(&leader, Signal::SIGCONT)?;
    read_every_key(cluster, clients, &leader)?;

    cluster.host.heal(&leader)?;
    wait_until_rejoined(cluster, clients, &leader)
}

fn wait_for_writes(clients: &Clients) -> anyhow::Result<()> {
    let acknowledged = || clients.shared.acknowledged.load(Ordering::Relaxed);
    let goal = acknowledged() + WRITES_PER_STEP;

    wait_until("the clients' writes are acknowledged", TIMEOUT, || Ok(acknowledged() >= goal)).map(drop)
}

fn wait_until_rejoined(cluster: &Cluster, clients: &Clients, name: &str) -> anyhow::Result<()> {
    wait_until(&format!("{name} serves reads"), TIMEOUT, || Ok(read_every_key(cluster, clients, name)? > 0))?;
    wait_for_writes(clients)
}

/// Sends linearizable reads to a member from its side of a partition. Adds those that succeed to the history, and
/// returns their number.
fn read_every_key(cluster: &Cluster, clients: &Clients, name: &str) -> anyhow::Result<usize> {
    let address = cluster.address(name)?;
    let clock = clients.shared.clock;

    let served: Vec<Operation> = run_in(cluster, name, async || {
        let kv = KvClient::new(channel(address)?);
        let read = async |number| {
            let key = format!("r/{number}");
            let kind = Kind::Get { serializable: false };
            let call = clock.now();
            let done = client::perform(&mut kv.clone(), &key, kind, Expected::default(), 0, false).await.ok()?;

            let outcome = Outcome::Done(done);
            Some(Operation { key, kind, call, end: clock.now(), outcome, member: address.to_string() })
        };
        Ok(futures_util::future::join_all((0..KEYS).map(read)).await.into_iter().flatten().collect())
    })?;

    let count = served.len();
    clients.shared.operations.lock().unwrap_or_else(|e| e.into_inner()).extend(served);
    Ok(count)
}
