//! Checks that Skiff's processes become quiet after a test. `tests/machines/harness/rest.py` is the same for Python.
//!
//! A process is quiet once it has used little CPU time and few wakeups for a moment, and all its threads are asleep. A
//! spinning thread is never asleep, however little CPU time a saturated host gives it. Neither is a slow process that
//! still has work, so a process fails early only if it also moves no data. Waiting longer would not do: a spin often
//! ends with the timeout of its connection.

use crate::TIMEOUT;
use anyhow::ensure;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

/// Timers that follow the test's last request, such as the one that declares a connection idle, expire in this time.
const SETTLE: Duration = Duration::from_millis(300);
const WINDOW: Duration = Duration::from_millis(100);
const QUIET_CORES: f64 = 0.2;
const QUIET_WAKEUPS_PER_SECOND: f64 = 500.0;
/// A process spins if it has never been asleep during either pair of CPU seconds and elapsed seconds.
const SPINS: [(f64, f64); 2] = [(2.0, 0.0), (0.1, 10.0)];
/// Copying, hashing and compressing move far more than this in a second of CPU time.
const WORK_BYTES_PER_SECOND: f64 = 100_000.0;
/// A spin may wake its runtime on every turn, by a write of this size.
const WAKEUP_BYTES: f64 = 8.0;

#[derive(Clone, Default)]
struct Thread {
    name: String,
    is_runnable: bool,
    cpu_seconds: f64,
    wakeups: f64,
}

#[derive(Clone)]
struct Sample {
    at: Instant,
    /// By thread ID.
    threads: BTreeMap<String, Thread>,
    moved_bytes: f64,
}

/// What a process has done between two samples.
struct Usage {
    seconds: f64,
    cpu_seconds: f64,
    wakeups: f64,
    moved_bytes: f64,
    /// A sentence about its busiest thread.
    blame: String,
}

fn field<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

impl Thread {
    fn read(dir: &Path) -> Option<Thread> {
        let status = fs::read_to_string(dir.join("status")).ok()?;
        let run_ns: f64 = fs::read_to_string(dir.join("schedstat")).ok()?.split(' ').next()?.parse().ok()?;

        Some(Thread {
            name: field(&status, "Name:")?.to_owned(),
            is_runnable: field(&status, "State:")?.starts_with('R'),
            cpu_seconds: run_ns / 1e9,
            wakeups: field(&status, "voluntary_ctxt_switches:")?.parse().ok()?,
        })
    }
}

impl Sample {
    /// `None` if the process has exited.
    fn read(pid: u32) -> Option<Sample> {
        let tasks = fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten();
        let threads =
            tasks.filter_map(|task| Some((task.file_name().into_string().ok()?, Thread::read(&task.path())?)));
        let threads = threads.collect();

        let io = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
        let sum = |names: [&str; 2]| names.iter().filter_map(|name| field(&io, name)?.parse::<f64>().ok()).sum::<f64>();
        let moved_bytes = sum(["rchar:", "wchar:"]) - WAKEUP_BYTES * sum(["syscr:", "syscw:"]);
        Some(Sample { at: Instant::now(), threads, moved_bytes })
    }

    fn since(&self, earlier: &Sample) -> Usage {
        let seconds = (self.at - earlier.at).as_secs_f64();
        let moved_bytes = self.moved_bytes - earlier.moved_bytes;
        let mut usage = Usage { seconds, cpu_seconds: 0.0, wakeups: 0.0, moved_bytes, blame: String::new() };
        let mut most_seconds = 0.0;

        for (tid, thread) in &self.threads {
            let before = earlier.threads.get(tid).cloned().unwrap_or_default();
            let cpu_seconds = thread.cpu_seconds - before.cpu_seconds;
            let wakeups = thread.wakeups - before.wakeups;
            usage.cpu_seconds += cpu_seconds;
            usage.wakeups += wakeups;

            if cpu_seconds >= most_seconds {
                most_seconds = cpu_seconds;
                usage.blame = format!(
                    "In {seconds:.1} s, its thread {} ({tid}) used {cpu_seconds:.2} s of CPU time and woke {wakeups} times",
                    thread.name
                );
            }
        }
        usage
    }
}

/// Follows one process until it is quiet.
struct Watch {
    name: String,
    first: Sample,
    latest: Sample,
    last_asleep: Sample,
}

impl Watch {
    fn new(name: String, first: Sample) -> Watch {
        Watch { name, latest: first.clone(), last_asleep: first.clone(), first }
    }

    /// Takes the next sample. Fails if the process will not become quiet.
    fn is_quiet(&mut self, sample: Sample) -> anyhow::Result<bool> {
        let recent = sample.since(&self.latest);
        self.latest = sample;

        if !self.latest.threads.values().any(|thread| thread.is_runnable) {
            self.last_asleep = self.latest.clone();
            let is_cheap = recent.cpu_seconds <= QUIET_CORES * recent.seconds;
            if is_cheap && recent.wakeups <= QUIET_WAKEUPS_PER_SECOND * recent.seconds {
                return Ok(true);
            }
        }

        let awake = self.latest.since(&self.last_asleep);
        let has_work = awake.moved_bytes > WORK_BYTES_PER_SECOND * awake.cpu_seconds;
        let is_long = SPINS.iter().any(|(cpu, elapsed)| awake.cpu_seconds >= *cpu && awake.seconds >= *elapsed);
        ensure!(has_work || !is_long, "{} spins: it never sleeps, and moves no data. {}", self.name, awake.blame);

        let total = self.latest.since(&self.first);
        let is_in_time = total.seconds <= TIMEOUT.as_secs_f64();
        ensure!(is_in_time, "{} stays busy; has the test stopped its load? {}", self.name, total.blame);
        Ok(false)
    }
}

/// Names a server, an agent, a member of a store, a data plane, a pod helper or a spawner of the cluster in `dir`.
fn name_in(dir: &Path, pid: u32) -> Option<String> {
    let command_line = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
    let arguments: Vec<_> = command_line.split('\0').collect();
    let name = match arguments[..] {
        [program @ ("skiff-dataplane" | "skiff-pod" | "skiff-spawner"), ..] => program.to_owned(),
        [_, command @ ("server" | "agent" | "store"), ..] => format!("skiff {command}"),
        _ => return None,
    };

    // The spawner's arguments lack the data directory, which those of its agent have.
    let owner_line = if name == "skiff-spawner" {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        fs::read_to_string(format!("/proc/{}/cmdline", field(&status, "PPid:")?)).ok()?
    } else {
        command_line
    };
    let node = owner_line.split('\0').find_map(|path| Path::new(path).strip_prefix(dir).ok()?.iter().next())?;
    Some(format!("{name} on {} (pid {pid})", node.display()))
}

/// Waits until Skiff's processes whose data is below `dir` are quiet. The error names a process and its busiest thread.
pub fn wait_until_quiet(dir: &Path) -> anyhow::Result<()> {
    std::thread::sleep(SETTLE);

    let pids = fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let mut watches: Vec<_> =
        pids.filter_map(|pid| Some((pid, Watch::new(name_in(dir, pid)?, Sample::read(pid)?)))).collect();
    ensure!(!watches.is_empty(), "no process of the cluster in {} was found", dir.display());

    while !watches.is_empty() {
        std::thread::sleep(WINDOW);

        for (pid, mut watch) in std::mem::take(&mut watches) {
            if let Some(sample) = Sample::read(pid)
                && !watch.is_quiet(sample)?
            {
                watches.push((pid, watch));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spin_fails_before_its_connection_times_out_and_slow_work_does_not() {
        let start = Instant::now();

        // A process keeps up these rates for some seconds, and then sleeps.
        for (case, is_runnable, cores, wakeups, bytes, seconds, expected) in [
            ("idle", false, 0.02, 20.0, 0.0, 999, None),
            ("a spin", true, 1.0, 0.0, 0.0, 3, Some("agent spins")),
            ("a spin on a saturated host", true, 0.02, 0.0, 0.0, 15, Some("agent spins")),
            ("a slow computation", true, 0.1, 0.0, 0.0, 8, None),
            ("a slow copy", true, 0.1, 0.0, 1e6, 100, None),
            ("a timer of 1 ms", false, 0.03, 1000.0, 0.0, 999, Some("agent stays busy")),
            ("a loop that logs", true, 1.0, 0.0, 1e6, 999, Some("agent stays busy")),
        ] {
            let sample = |second: u32| {
                let busy = f64::from(second.min(seconds));
                let is_runnable = is_runnable && second <= seconds;
                let thread =
                    Thread { name: "main".into(), is_runnable, cpu_seconds: cores * busy, wakeups: wakeups * busy };
                let at = start + Duration::from_secs(second.into());
                Sample { at, threads: [("7".into(), thread)].into(), moved_bytes: bytes * busy }
            };

            let mut watch = Watch::new("agent".into(), sample(0));
            let outcome = (1..).map(|second| watch.is_quiet(sample(second))).find(|quiet| !matches!(quiet, Ok(false)));
            match (outcome.unwrap().map_err(|error| error.to_string()), expected) {
                (Ok(_), None) => {}
                (Err(error), Some(start)) if error.starts_with(start) && error.contains("thread main (7)") => {}
                (outcome, _) => panic!("{case}: {outcome:?}"),
            }
        }
    }
}
