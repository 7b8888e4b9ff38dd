//! Idle benchmark: memory (PSS) and CPU time of each server and agent of an idle cluster. An agent's figures
//! include its data plane process.

use super::cluster;
use super::samples::ResultTable;
use anyhow::Context as _;
use std::path::Path;
use std::time::{Duration, Instant};

pub async fn measure(rest: Duration, table: &mut ResultTable) -> anyhow::Result<()> {
    let cluster = cluster("idle", 1, 2).await?;

    outln!("    idling for {} s", rest.as_secs());
    tokio::time::sleep(rest / 2).await;

    let total_cpu_time = |pids: &[i32]| pids.iter().copied().map(cpu_time).sum::<anyhow::Result<Duration>>();
    let mut nodes = Vec::new();
    for node in cluster.host.status()?.nodes {
        let mut pids = data_planes(&cluster.dir.join(&node.name))?;
        pids.push(cluster.host.outer_pid(node.pid.with_context(|| format!("{} is not running", node.name))?)?);
        nodes.push((node.name, Instant::now(), total_cpu_time(&pids)?, pids));
    }

    tokio::time::sleep(rest - rest / 2).await;
    for (name, start, cpu_before, pids) in nodes {
        let share = 100.0 * total_cpu_time(&pids)?.saturating_sub(cpu_before).div_duration_f64(start.elapsed());
        let label = if name.starts_with('s') { "idle server" } else { "idle agent" };
        let memory_mb = pids.into_iter().map(pss_kib).sum::<anyhow::Result<u64>>()? as f64 * 1024.0 / 1e6;
        table.once(&format!("{label} {name}: PSS, share of a core"), format!("{memory_mb:.1} MB, {share:.2} %"));
        table.figure(&format!("{name}_mb"), memory_mb);
    }

    cluster.host.shutdown()
}

/// Returns the data plane processes of the node with this data directory.
fn data_planes(dir: &Path) -> anyhow::Result<Vec<i32>> {
    let command = format!("skiff-dataplane\0{}/", dir.display());
    let is_data_plane = |pid: &i32| {
        std::fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|cmdline| cmdline.starts_with(&command))
    };

    let pids = std::fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    Ok(pids.filter(is_data_plane).collect())
}

/// Returns the process's proportional set size in KiB.
pub fn pss_kib(pid: i32) -> anyhow::Result<u64> {
    let path = format!("/proc/{pid}/smaps_rollup");
    let text = std::fs::read_to_string(&path).with_context(|| format!("reading {path}"))?;

    let line = text.lines().find_map(|line| line.strip_prefix("Pss:"));
    let value = line.and_then(|field| field.trim().strip_suffix(" kB")).and_then(|kib| kib.trim().parse().ok());
    value.with_context(|| format!("{path} has no Pss"))
}

/// Returns a process's user and system CPU time in nanosecond resolution. The ticks in /proc/PID/stat are too coarse
/// for an idle process.
pub fn cpu_time(pid: i32) -> anyhow::Result<Duration> {
    // The process clock includes threads that have exited.
    let mut clock = 0;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: each call writes to the one value that it is given.
    let is_read =
        unsafe { libc::clock_getcpuclockid(pid, &mut clock) == 0 && libc::clock_gettime(clock, &mut time) == 0 };
    anyhow::ensure!(is_read, "reading the CPU time of process {pid}: it is no longer running");

    Ok(Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
}
