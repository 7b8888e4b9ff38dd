//! One fault injection round: runs members, clients and seeded faults, then heals the cluster and checks the recorded
//! history.

use crate::audit::Log;
use crate::client::{channel, put, revision, within};
use crate::cluster::{Cluster, OUTSIDE, wait_until};
use crate::history::{Kind, Operation, Outcome, by_key};
use crate::linearizability;
use crate::members::{self, run_in};
use crate::nemesis::{FaultPlan, Nemesis};
use crate::watchers::{Pair, pair};
use crate::workload::Clients;
use anyhow::{Context as _, ensure};
use skiff_proto::etcd::etcdserverpb as pb;
use skiff_proto::etcd::etcdserverpb::kv_client::KvClient;
use skiff_proto::etcd::etcdserverpb::lease_client::LeaseClient;
use skiff_proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use skiff_test_support::{TIMEOUT, until};
use std::time::{Duration, Instant};

const LAST_KEY: &str = "z/last";

/// Runs a round with random faults.
pub fn run_random(plan: FaultPlan, seed: u64) -> anyhow::Result<()> {
    let mut fault_summary = String::new();
    let script = |cluster: &mut Cluster, _: &Clients| {
        let mut nemesis = Nemesis::new(cluster, plan, seed);
        nemesis.run()?;
        let faults: usize = nemesis.done.values().sum();
        fault_summary = format!("{faults} faults {:?}, up to {} members", nemesis.done, nemesis.largest);
        Ok(())
    };
    let observations = run(Cluster::start(plan.members)?, seed, script)?;
    println!("  seed {seed}: {fault_summary}; {observations}");
    Ok(())
}

/// Runs a round in which `script` injects and undoes the faults. Returns a summary of the results.
pub fn run(
    mut cluster: Cluster,
    seed: u64,
    script: impl FnOnce(&mut Cluster, &Clients) -> anyhow::Result<()>,
) -> anyhow::Result<String> {
    let result = run_on(&mut cluster, seed, script);
    result.map_err(|e| e.context(format!("the members' logs are in {}", cluster.keep_logs().display())))
}

fn run_on(
    cluster: &mut Cluster,
    seed: u64,
    script: impl FnOnce(&mut Cluster, &Clients) -> anyhow::Result<()>,
) -> anyhow::Result<String> {
    members::wait_for_leader(cluster)?;
    let clients = Clients::start(cluster, seed)?;

    let ran = script(cluster, &clients);
    if let Err(error) = ran {
        clients.stop();
        let _ = clients.finish(0);
        return Err(error);
    }

    let progress = wait_for_progress(cluster)?;
    clients.stop();
    let leases = wait_until("every lease has ended", TIMEOUT, || no_leases(cluster))?;
    let last = last_write(cluster)?;
    let shared = clients.shared.clone();
    let observations = clients.finish(last)?;

    let operations = shared.operations.lock().unwrap_or_else(|e| e.into_inner());
    let lease_records = shared.lease_records.lock().unwrap_or_else(|e| e.into_inner());
    let (_, first) = observations.first().context("there is a watcher")?;
    let log = Log::new(&first.changes)?;
    ensure!(
        log.last() == last,
        "a watcher received changes up to {}, the last one is {last}: {:?}",
        log.last(),
        first.violation
    );

    for (scope, observations) in &observations {
        log.check_watch(*scope, observations).with_context(|| format!("watching {scope:?}"))?;
    }
    check_members_agree(cluster, &log)?;
    cluster.check_exits()?;
    cluster.wait_until_quiet()?;
    log.check_operations(&operations)?;
    log.check_leases(&lease_records, &observations)?;
    let searched = linearizability::check_keys(&by_key(&operations))?;

    let events: usize = observations.iter().map(|(_, t)| t.changes.len()).sum();
    let streams: usize = observations.iter().map(|(_, t)| t.streams).sum();
    Ok(format!(
        "{}; {searched} of them searched for an order, {last} revisions; {events} events on {streams} streams; {} leases, kept alive {} times; \
         progress {} ms after healing, leases gone in {} ms",
        counts(&operations),
        lease_records.len(),
        lease_records.iter().map(|l| l.kept_alive).sum::<usize>(),
        progress.as_millis(),
        leases.as_millis()
    ))
}

fn counts(operations: &[Operation]) -> String {
    let count = |fits: &dyn Fn(&Operation) -> bool| operations.iter().filter(|o| fits(o)).count();
    let reads = count(&|o| matches!(o.kind, Kind::Get { .. } | Kind::GetBoth { .. }));
    let unknown = count(&|o| o.outcome == Outcome::Unknown);
    let rejected = count(&|o| o.outcome == Outcome::Rejected);
    format!("{} operations ({reads} reads, {unknown} of unknown outcome, {rejected} refused)", operations.len())
}

/// Waits until every member acknowledges a write, and returns the elapsed time.
fn wait_for_progress(cluster: &Cluster) -> anyhow::Result<Duration> {
    let started_at = Instant::now();
    for name in &cluster.running {
        let address = cluster.address(name)?;
        let left = TIMEOUT.saturating_sub(started_at.elapsed());
        run_in(cluster, OUTSIDE, async || {
            let deadline = Instant::now() + left;
            loop {
                match put(&channel(address)?, "w/progress", 0, Duration::from_secs(2)).await {
                    Ok(_) => return Ok(()),
                    Err(e) if Instant::now() > deadline => return Err(e.into()),
                    Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
                }
            }
        })
        .with_context(|| format!("{name} acknowledges no write {} s after everything was mended", TIMEOUT.as_secs()))?;
    }
    Ok(started_at.elapsed())
}

fn no_leases(cluster: &Cluster) -> anyhow::Result<bool> {
    let address = cluster.address(cluster.running.first().context("a member")?)?;
    run_in(cluster, OUTSIDE, async || {
        let channel = channel(address)?;
        let range =
            pb::RangeRequest { key: "l/".into(), range_end: "l0".into(), count_only: true, ..Default::default() };
        let max = Duration::from_secs(3);
        let Ok(keys) = within(max, KvClient::new(channel.clone()).range(range)).await else { return Ok(false) };
        let mut leases = LeaseClient::new(channel);
        let request = leases.lease_leases(pb::LeaseLeasesRequest {});
        let Ok(leases) = within(max, request).await.map(|a| a.leases) else { return Ok(false) };
        Ok(keys.count == 0 && leases.is_empty())
    })
}

/// Performs the final write and returns its revision.
fn last_write(cluster: &Cluster) -> anyhow::Result<u64> {
    let address = cluster.address(cluster.running.first().context("a member")?)?;
    let write = async || Ok(Some(put(&channel(address)?, LAST_KEY, 1, TIMEOUT).await?));

    // An election can fail a write.
    run_in(cluster, OUTSIDE, async || until("the last write", write).await)
}

type Contents = (u32, Vec<(String, u64, Pair)>);

/// Checks that all members hold the same data and that it matches the history.
fn check_members_agree(cluster: &Cluster, log: &Log) -> anyhow::Result<()> {
    let expected_keys = log.keys();
    let mut first: Option<(u32, i64)> = None;
    for name in &cluster.running {
        let mut seen = None;
        wait_until(&format!("{name} has applied everything"), TIMEOUT, || {
            let status = members::statuses(cluster)?.remove(name);
            Ok(status.is_some_and(|s| revision(s.header) >= log.last()))
        })?;

        // Members with the same compaction revision have the same hash.
        wait_until(&format!("{name} has compacted as the others"), TIMEOUT, || {
            let (compacted, contents) = contents(cluster, name, log.last())?;
            let alike = first.is_none_or(|(_, c)| c == compacted);
            seen = Some((compacted, contents));
            Ok(alike)
        })?;

        let (compacted, (hash, keys)) = seen.context("no member was queried")?;
        let (expected, _) = *first.get_or_insert((hash, compacted));
        ensure!(hash == expected, "{name} has the digest {hash:x} at {}, others {expected:x}", log.last());
        let differs = keys.iter().zip(&expected_keys).find(|(a, b)| a != b);
        ensure!(
            differs.is_none() && keys.len() == expected_keys.len(),
            "{name} differs from the history: {differs:?}, {} keys",
            keys.len()
        );
    }
    Ok(())
}

fn contents(cluster: &Cluster, name: &str, at: u64) -> anyhow::Result<(i64, Contents)> {
    let address = cluster.address(name)?;
    run_in(cluster, OUTSIDE, async || {
        let channel = channel(address)?;
        let max = TIMEOUT;
        let mut maintenance = MaintenanceClient::new(channel.clone());
        let hash = within(max, maintenance.hash_kv(pb::HashKvRequest { revision: at as i64 })).await?;

        let all = bytes::Bytes::from_static(&[0]);
        let range = pb::RangeRequest {
            key: all.clone(),
            range_end: all,
            revision: at as i64,
            serializable: true,
            ..Default::default()
        };
        let mut kv = KvClient::new(channel).max_decoding_message_size(64 << 20);
        let kvs = within(max, kv.range(range)).await?.kvs;

        let key = |kv: &skiff_proto::etcd::mvccpb::KeyValue| String::from_utf8_lossy(&kv.key).into_owned();
        let keys = kvs.iter().map(|kv| (key(kv), kv.mod_revision as u64, pair(kv))).collect();
        Ok((hash.compact_revision, (hash.hash, keys)))
    })
}
