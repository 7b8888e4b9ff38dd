//! Benchmark results: throughput, latency, and CPU time of the server and the load generator.

use super::servers::{Server, cpu_us};
use nix::sys::resource::{UsageWho, getrusage};
use std::time::Duration;

pub struct LoadResult {
    name: String,
    per_second: f64,
    p50_us: u64,
    p99_us: u64,
    /// Server CPU time per operation.
    cpu_us: Option<f64>,
    /// Load generator CPU time per operation.
    load_us: f64,
    /// Operations per sync of the server's log.
    per_sync: Option<f64>,
}

/// Measures CPU time from its creation.
pub struct CpuMeter<'s> {
    server: Option<&'s Server>,
    /// The server's PID.
    pid: Option<u32>,
    cpu_us: Option<u64>,
    load_us: f64,
    syncs: Option<u64>,
}

/// Returns this thread's CPU time; the load generator is single-threaded.
fn thread_cpu_us() -> f64 {
    getrusage(UsageWho::RUSAGE_THREAD).map_or(0.0, |usage| {
        let us = |time: nix::sys::time::TimeVal| time.tv_sec() as f64 * 1e6 + time.tv_usec() as f64;
        us(usage.user_time()) + us(usage.system_time())
    })
}

impl CpuMeter<'_> {
    /// Starts measuring with this process as the server.
    pub fn start_own() -> CpuMeter<'static> {
        let pid = std::process::id();
        CpuMeter { server: None, pid: Some(pid), syncs: None, cpu_us: cpu_us(pid), load_us: thread_cpu_us() }
    }

    pub fn start(server: Option<&Server>) -> CpuMeter<'_> {
        CpuMeter {
            server,
            pid: server.map(Server::pid),
            syncs: server.and_then(Server::syncs),
            cpu_us: server.and_then(|server| cpu_us(server.pid())),
            load_us: thread_cpu_us(),
        }
    }

    /// Stops measuring. `latencies` has one entry per operation, in microseconds.
    pub fn stop(self, name: String, latencies: Vec<u32>, elapsed: Duration) -> LoadResult {
        let operations = latencies.len();
        self.stop_counted(name, latencies, operations, elapsed)
    }

    /// Like `stop`, for an operation count that differs from the number of latencies.
    pub fn stop_counted(
        self,
        name: String,
        mut latencies: Vec<u32>,
        operations: usize,
        elapsed: Duration,
    ) -> LoadResult {
        let load_us = thread_cpu_us() - self.load_us;
        let cpu = self.cpu_us.zip(self.pid.and_then(cpu_us)).map(|(before, after)| (after - before) as f64);
        let syncs = self.syncs.zip(self.server.and_then(Server::syncs)).map(|(before, after)| after - before);

        latencies.sort_unstable();
        let percentile = |fraction: f64| {
            let index = (latencies.len() as f64 * fraction) as usize;
            u64::from(latencies.get(index.min(latencies.len().saturating_sub(1))).copied().unwrap_or(0))
        };

        let count = operations.max(1) as f64;
        LoadResult {
            name,
            per_second: operations as f64 / elapsed.as_secs_f64(),
            p50_us: percentile(0.50),
            p99_us: percentile(0.99),
            cpu_us: cpu.map(|cpu| cpu / count),
            load_us: load_us / count,
            per_sync: syncs.filter(|syncs| *syncs > 10).map(|syncs| count / syncs as f64),
        }
    }
}

impl LoadResult {
    pub const HEADER: &str =
        "server   load                     ops/s     p50 us     p99 us   server CPU us/op  load CPU us/op  ops/sync";

    pub fn line(&self, server: &str) -> String {
        let number = |value: Option<f64>| value.map_or("-".into(), |value| format!("{value:.1}"));
        let LoadResult { name, per_second, p50_us, p99_us, load_us, .. } = self;
        let cpu = number(self.cpu_us);
        let syncs = number(self.per_sync);
        format!("{server:8} {name:20} {per_second:>9.0} {p50_us:>10} {p99_us:>10} {cpu:>18} {load_us:>15.1} {syncs:>9}")
    }

    pub fn ratio(&self, other: &LoadResult) -> String {
        let format_ratio = |numerator: f64, denominator: f64| {
            if denominator > 0.0 { format!("{:.2}x", numerator / denominator) } else { "-".into() }
        };

        let cpu = match (self.cpu_us, other.cpu_us) {
            (Some(numerator), Some(denominator)) => format_ratio(numerator, denominator),
            _ => "-".into(),
        };
        let per_second = format_ratio(self.per_second, other.per_second);
        let p50 = format_ratio(self.p50_us as f64, other.p50_us as f64);
        let p99 = format_ratio(self.p99_us as f64, other.p99_us as f64);

        format!("{:8} {:20} {per_second:>9} {p50:>10} {p99:>10} {cpu:>18}", "ratio", self.name)
    }
}
