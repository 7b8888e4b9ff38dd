//! Checks that a cluster is idle after each scenario, by each process's CPU time, threads and open files.

use crate::local::{Local, TIMEOUT};
use anyhow::{Context as _, ensure};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The CPU measurement window.
const WINDOW: Duration = Duration::from_millis(1500);
/// Maximum CPU percentage of an idle process. These are debug builds, and heartbeats, probes and leader checks
/// continue.
const CPU_PERCENT_MAX: u64 = 8;
/// Allowed growth in threads and open files over a fresh cluster, for pod and peer state.
const THREADS_MORE_MAX: usize = 24;
const FILES_MORE_MAX: usize = 120;

/// A process's threads and open files.
#[derive(Debug, Clone, Copy)]
struct ProcessUsage {
    threads: usize,
    files: usize,
}

/// The baseline usage of a fresh cluster's processes.
pub struct Baseline(BTreeMap<String, ProcessUsage>);

/// The cluster's servers and agents: name and process id.
fn processes(local: &Local) -> Vec<(String, i32)> {
    let prefix = format!("{}/", local.dir());
    let ids = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let ids = ids.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let named = ids.filter_map(|pid| {
        let command = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let args: Vec<_> = command.split(|b| *b == 0).map(String::from_utf8_lossy).collect();
        let long_lived = args.get(1).is_some_and(|verb| verb == "server" || verb == "agent");
        let at = args.iter().position(|w| w == "--data-dir").filter(|_| long_lived)?;
        let name = args.get(at + 1)?.strip_prefix(&prefix)?.to_owned();
        Some((name, pid))
    });
    named.collect()
}

fn process_usage(pid: i32) -> anyhow::Result<ProcessUsage> {
    let count = |what: &str| anyhow::Ok(std::fs::read_dir(format!("/proc/{pid}/{what}"))?.count());
    Ok(ProcessUsage { threads: count("task")?, files: count("fd")? })
}

/// CPU time so far, in 10 ms ticks.
fn ticks(pid: i32) -> anyhow::Result<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // User and system time are the 12th and 13th fields after the name, which may contain anything.
    let fields: Vec<_> = stat.rsplit_once(") ").context("a stat line")?.1.split(' ').collect();
    Ok(fields[11].parse::<u64>()? + fields[12].parse::<u64>()?)
}

/// Records the baseline of a fresh cluster.
pub fn fresh(local: &Local) -> anyhow::Result<Baseline> {
    let all = processes(local);
    ensure!(!all.is_empty(), "no process of the cluster in {} was found", local.dir());
    Ok(Baseline(all.into_iter().map(|(name, pid)| Ok((name, process_usage(pid)?))).collect::<anyhow::Result<_>>()?))
}

/// Waits until every process of the cluster is idle, or reports the one that is not.
pub fn settles(local: &Local, fresh: &Baseline) -> anyhow::Result<()> {
    // The wait below would outlast a spin that ends with a timeout.
    local.wait_until_quiet()?;

    let started = Instant::now();
    loop {
        let busy = busy(local, fresh)?;
        if busy.is_empty() {
            return Ok(());
        }
        ensure!(started.elapsed() < TIMEOUT, "the cluster has nothing to do and is not idle: {}", busy.join("; "));
    }
}

fn busy(local: &Local, fresh: &Baseline) -> anyhow::Result<Vec<String>> {
    let before: BTreeMap<_, _> =
        processes(local).into_iter().filter_map(|(n, pid)| Some((pid, (n, ticks(pid).ok()?)))).collect();
    let started = Instant::now();
    std::thread::sleep(WINDOW);
    let window_ms = started.elapsed().as_millis() as u64;

    let mut busy = Vec::new();
    for (pid, (name, ticks_before)) in before {
        let (Ok(now), Ok(usage)) = (ticks(pid), process_usage(pid)) else { continue };
        // A tick is 10 ms, so ticks per second equal percent.
        let percent = (now - ticks_before) * 1000 / window_ms;
        if percent > CPU_PERCENT_MAX {
            busy.push(format!("{name} uses {percent} % of a core"));
        }
        let Some(baseline) = fresh.0.get(&name) else { continue };
        if usage.threads > baseline.threads + THREADS_MORE_MAX {
            busy.push(format!("{name} has {} threads, {} when it was fresh", usage.threads, baseline.threads));
        }
        if usage.files > baseline.files + FILES_MORE_MAX {
            busy.push(format!("{name} has {} open files, {} when it was fresh", usage.files, baseline.files));
        }
    }
    Ok(busy)
}
