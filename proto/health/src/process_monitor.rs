//! Measures one of Skiff's own processes in `/proc`, for the history and for the decision in [`crate::process`].
//!
//! A sample of a process that is nearly idle reads two files. Only a busy one has its threads and its work examined.

use crate::process::{Activity, BusyProcess, Role, Suspicion, Work};
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::time::{Duration, Instant};

/// How often processes are sampled.
pub const INTERVAL: Duration = Duration::from_secs(10);
/// The unit of CPU times (proc(5), `USER_HZ`).
const TICK_MS: u64 = 10;
/// A spinning task may wake its runtime on every turn, by a write of this size. That is no work.
const WAKEUP_BYTES: u64 = 8;

/// What a process has used since the previous sample, or since its start.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub cpu: Duration,
    /// Its resident memory without the binary, which all of Skiff's processes share.
    pub memory_bytes: u64,
}

pub struct ProcessMonitor {
    pub role: Role,
    pid: i32,
    sampled_at: Instant,
    cpu: Duration,
    /// Present if the process was busy before the previous sample.
    details: Option<Details>,
    suspicion: Suspicion,
    busiest_thread: String,
}

/// Counters since the start of the process or of the machine.
struct Details {
    /// By thread ID.
    threads: BTreeMap<i32, Schedule>,
    work: Work,
}

#[derive(Clone, Copy, Default)]
struct Schedule {
    run_ns: u64,
    queued_ns: u64,
}

impl ProcessMonitor {
    pub fn new(role: Role, pid: i32) -> ProcessMonitor {
        ProcessMonitor {
            role,
            pid,
            sampled_at: Instant::now(),
            cpu: Duration::ZERO,
            details: None,
            suspicion: Suspicion::default(),
            busiest_thread: String::new(),
        }
    }

    /// Takes a sample. `requests` counts those that the process has completed. Fails if the process has exited.
    pub fn sample(&mut self, requests: u64) -> io::Result<Usage> {
        let cpu = cpu_time(&read(self.pid, "stat")?).ok_or(io::ErrorKind::InvalidData)?;
        let memory_bytes = field(&read(self.pid, "status")?, "RssAnon:") << 10;
        let mut activity =
            Activity { elapsed: self.sampled_at.elapsed(), cpu: cpu.saturating_sub(self.cpu), ..Activity::default() };
        self.sampled_at = Instant::now();
        self.cpu = cpu;

        // A kernel or a container may hide the details. Work that is unknown raises no suspicion.
        let previous = self.details.take();
        self.details = if activity.is_light() { None } else { Details::read(self.pid, requests).ok() };
        let usage = Usage { cpu: activity.cpu, memory_bytes };

        match previous.zip(self.details.as_ref()) {
            Some((previous, current)) => {
                let threads = current.threads_since(&previous);
                activity.queued = Duration::from_nanos(threads.values().map(|thread| thread.queued_ns).sum());
                activity.work = current.work.since(previous.work);

                let busiest = threads.iter().max_by_key(|(_, thread)| thread.run_ns);
                let name = busiest.and_then(|(tid, _)| read(self.pid, &format!("task/{tid}/comm")).ok());
                self.busiest_thread = name.unwrap_or_default().trim_end().to_owned();
            }
            None => activity.cpu = Duration::ZERO,
        }

        self.suspicion = self.suspicion.after(self.role, &activity);
        Ok(usage)
    }

    pub fn verdict(&self) -> Option<BusyProcess> {
        self.suspicion.verdict(self.role, self.pid, &self.busiest_thread)
    }
}

impl Details {
    fn read(pid: i32, requests: u64) -> io::Result<Details> {
        let mut threads = BTreeMap::new();
        for entry in fs::read_dir(format!("/proc/{pid}/task"))? {
            let Ok(tid) = entry?.file_name().to_string_lossy().parse() else { continue };
            // A thread may exit meanwhile.
            let Ok(schedstat) = read(pid, &format!("task/{tid}/schedstat")) else { continue };
            let mut numbers = schedstat.split(' ').map(|number| number.parse().unwrap_or(0));
            threads
                .insert(tid, Schedule { run_ns: numbers.next().unwrap_or(0), queued_ns: numbers.next().unwrap_or(0) });
        }

        // A kernel without IPv6 lacks the last file.
        let snmp6 = read(pid, "net/snmp6").unwrap_or_default();
        let work = work(&read(pid, "io")?, &read(pid, "net/snmp")?, &snmp6);
        Ok(Details { threads, work: Work { requests, ..work } })
    }

    fn threads_since(&self, earlier: &Details) -> BTreeMap<i32, Schedule> {
        let differences = self.threads.iter().map(|(tid, now)| {
            let before = earlier.threads.get(tid).copied().unwrap_or_default();
            let run_ns = now.run_ns.saturating_sub(before.run_ns);
            (*tid, Schedule { run_ns, queued_ns: now.queued_ns.saturating_sub(before.queued_ns) })
        });
        differences.collect()
    }
}

fn read(pid: i32, file: &str) -> io::Result<String> {
    fs::read_to_string(format!("/proc/{pid}/{file}"))
}

/// User and system time are the 12th and 13th fields after the name, which may contain anything.
fn cpu_time(stat: &str) -> Option<Duration> {
    let mut fields = stat.rsplit_once(") ")?.1.split(' ').skip(11);
    let ticks = fields.next()?.parse::<u64>().ok()? + fields.next()?.parse::<u64>().ok()?;
    Some(Duration::from_millis(ticks * TICK_MS))
}

/// The number in the line that starts with `name`, or 0.
fn field(text: &str, name: &str) -> u64 {
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    value.and_then(|value| value.parse().ok()).unwrap_or(0)
}

/// In `net/snmp`, each protocol has a line of names and a line of values.
fn snmp_counter(snmp: &str, protocol: &str, name: &str) -> u64 {
    let mut lines = snmp.lines().filter_map(|line| line.strip_prefix(protocol)).map(str::split_whitespace);
    let mut columns = lines.next().into_iter().flatten().zip(lines.next().into_iter().flatten());
    columns.find(|(column, _)| *column == name).and_then(|(_, value)| value.parse().ok()).unwrap_or(0)
}

fn work(io: &str, snmp: &str, snmp6: &str) -> Work {
    let calls = field(io, "syscr:") + field(io, "syscw:");
    let udp4 = snmp_counter(snmp, "Udp:", "InDatagrams") + snmp_counter(snmp, "Udp:", "OutDatagrams");

    Work {
        requests: 0,
        connections: snmp_counter(snmp, "Tcp:", "PassiveOpens"),
        segments: snmp_counter(snmp, "Tcp:", "InSegs") + snmp_counter(snmp, "Tcp:", "OutSegs"),
        datagrams: udp4 + field(snmp6, "Udp6InDatagrams") + field(snmp6, "Udp6OutDatagrams"),
        bytes: (field(io, "rchar:") + field(io, "wchar:")).saturating_sub(WAKEUP_BYTES * calls),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_counters_of_the_kernel() {
        let io = "rchar: 1000\nwchar: 808\nsyscr: 1\nsyscw: 100\n";
        let snmp = "Tcp: MaxConn PassiveOpens InSegs OutSegs\nTcp: -1 3 40 50\n\
                    Udp: InDatagrams OutDatagrams\nUdp: 1 2\nUdpLite: InDatagrams\nUdpLite: 99\n";
        let snmp6 = "Udp6InDatagrams  \t4\nUdp6OutDatagrams \t8\n";

        assert_eq!(
            work(io, snmp, snmp6),
            Work { requests: 0, connections: 3, segments: 90, datagrams: 15, bytes: 1000 }
        );
        assert_eq!(cpu_time("7 (a) b) S 1 7 7 0 -1 0 0 0 0 0 30 12 0 0"), Some(Duration::from_millis(420)));
        assert_eq!(cpu_time("7 (a) S"), None);
    }

    #[test]
    fn measures_a_running_process_and_fails_for_a_missing_one() {
        let pid = std::process::id() as i32;
        let details = Details::read(pid, 0).unwrap();

        assert!(details.threads.contains_key(&pid) && details.work.bytes > 0);
        assert!(ProcessMonitor::new(Role::Agent, pid).sample(0).unwrap().memory_bytes > 0);
        assert!(ProcessMonitor::new(Role::Agent, i32::MAX).sample(0).is_err());
    }
}
