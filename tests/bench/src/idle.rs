//! Idle benchmark: memory (PSS) and CPU time of each process of an idle cluster.

use super::cluster;
use super::samples::ResultTable;
use anyhow::Context as _;
use std::time::{Duration, Instant};

pub async fn measure(rest: Duration, table: &mut ResultTable) -> anyhow::Result<()> {
    let cluster = cluster("idle", 1, 2).await?;
    let mut processes = Vec::new();
    for node in cluster.host.status()?.nodes {
        let pid = cluster.host.outer_pid(node.pid.with_context(|| format!("{} is not running", node.name))?)?;
        processes.push((node.name, pid));
    }
    tell!("    idling for {} s", rest.as_secs());
    tokio::time::sleep(rest / 2).await;
    let begun = Instant::now();
    let before: Vec<_> = processes.iter().map(|(_, pid)| cpu_time(*pid)).collect::<Result<_, _>>()?;
    tokio::time::sleep(rest - rest / 2).await;
    for ((name, pid), before) in processes.iter().zip(before) {
        let used = cpu_time(*pid)?.saturating_sub(before);
        let share = 100.0 * used.as_secs_f64() / begun.elapsed().as_secs_f64();
        let what = if name.starts_with('s') { "idle server" } else { "idle agent" };
        let measured = format!("{:.1} MB, {share:.2} %", pss_kib(*pid)? as f64 * 1024.0 / 1e6);
        table.once(&format!("{what} {name}: PSS, share of a core"), measured);
    }
    cluster.host.shutdown()
}

/// Returns the process's proportional set size in KiB.
pub fn pss_kib(pid: i32) -> anyhow::Result<u64> {
    let path = format!("/proc/{pid}/smaps_rollup");
    let text = std::fs::read_to_string(&path).with_context(|| format!("reading {path}"))?;
    let line = text.lines().find_map(|line| line.strip_prefix("Pss:"));
    let value = line.and_then(|l| l.trim().strip_suffix(" kB")).and_then(|v| v.trim().parse().ok());
    value.with_context(|| format!("{path} has no Pss"))
}

/// Returns a process's user and system CPU time in nanosecond resolution. The ticks in /proc/PID/stat are too coarse
/// for an idle process.
pub fn cpu_time(pid: i32) -> anyhow::Result<Duration> {
    // The process clock includes threads that have exited.
    let (mut clock, mut time) = (0, libc::timespec { tv_sec: 0, tv_nsec: 0 });
    // SAFETY: each call writes to the one value that it is given.
    let is_read =
        unsafe { libc::clock_getcpuclockid(pid, &mut clock) == 0 && libc::clock_gettime(clock, &mut time) == 0 };
    anyhow::ensure!(is_read, "reading the CPU time of process {pid}: it is no longer running");
    Ok(Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
}
