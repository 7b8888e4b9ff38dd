//! Measures a file system without writing to it: its space, and whether it completes the writes of others.

use crate::forecast::Forecast;
use nix::errno::Errno;
use serde::{Deserialize, Serialize};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// A disk that completes nothing for this long has stalled.
const STALL: Duration = Duration::from_secs(8);
/// A disk is slow if its writes take this long on average in consecutive samples.
const SLOW_WRITE_MS: u64 = 2000;
const SLOW_SAMPLES: u32 = 2;
/// The time for which a caller waits for a reading. A later one counts for the next sample.
const READ_WAIT: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Space {
    pub used_bytes: u64,
    /// Without the blocks that are reserved for root.
    pub free_bytes: u64,
    pub used_inodes: u64,
    pub free_inodes: u64,
    /// Set if it has been growing at a rate that fills it within days.
    pub full_in_seconds: Option<u64>,
}

impl Space {
    /// Blocks.
    pub fn of(path: &Path) -> nix::Result<Space> {
        let stats = nix::sys::statvfs::statvfs(path)?;
        Ok(Space {
            used_bytes: stats.blocks().saturating_sub(stats.blocks_free()).saturating_mul(stats.fragment_size()),
            free_bytes: stats.blocks_available().saturating_mul(stats.fragment_size()),
            used_inodes: stats.files().saturating_sub(stats.files_free()),
            free_inodes: stats.files_free(),
            full_in_seconds: None,
        })
    }

    /// Of the bytes or of the inodes, whichever are fuller.
    pub fn used_percent(&self) -> u64 {
        percent(self.used_bytes, self.free_bytes).max(percent(self.used_inodes, self.free_inodes))
    }

    pub fn is_short_of_inodes(&self) -> bool {
        percent(self.used_inodes, self.free_inodes) > percent(self.used_bytes, self.free_bytes)
    }

    /// Adds this sample to `forecast`, and returns it with the prediction.
    pub fn with_forecast(self, forecast: &mut Forecast, uptime: Duration) -> Space {
        let left = forecast.record(uptime, self.used_bytes, self.free_bytes);
        Space { full_in_seconds: left.map(|left| left.as_secs()), ..self }
    }
}

fn percent(used: u64, free: u64) -> u64 {
    (u128::from(used) * 100).checked_div(u128::from(used) + u128::from(free)).unwrap_or(0) as u64
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskFault {
    Stalled,
    Slow,
    ReadOnly,
    /// A system call has failed, or the fault is one of a later release.
    #[serde(other)]
    Failing,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskHealth {
    pub path: PathBuf,
    /// The device number, which tells whether two paths are on one file system.
    pub device: u64,
    pub space: Space,
    pub fault: Option<DiskFault>,
}

/// The counters of a block device. Source: the kernel's `Documentation/block/stat.rst`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Counters {
    reads: u64,
    writes: u64,
    write_ms: u64,
    in_flight: u64,
}

struct Reading {
    device: u64,
    space: Space,
    is_read_only: bool,
    /// `None` for a file system without one block device, such as Btrfs or ZFS.
    counters: Option<Counters>,
}

fn read(dir: &Path) -> std::io::Result<Reading> {
    // The kernel takes write access to the file system before it looks up the name. So this blocks while the file
    // system is frozen and fails if it is read-only, but it writes nothing.
    let is_read_only = nix::unistd::unlink(&dir.join(".absent")) == Err(Errno::EROFS);

    let device = std::fs::metadata(dir)?.dev();
    let path = format!("/sys/dev/block/{}:{}/stat", nix::sys::stat::major(device), nix::sys::stat::minor(device));
    let counters = std::fs::read_to_string(path).ok().and_then(|text| parse(&text));
    Ok(Reading { device, space: Space::of(dir)?, is_read_only, counters })
}

fn parse(stat: &str) -> Option<Counters> {
    let field = |index| stat.split_whitespace().nth(index)?.parse().ok();
    Some(Counters { reads: field(0)?, writes: field(4)?, write_ms: field(7)?, in_flight: field(8)? })
}

/// Compares successive counters of a device.
#[derive(Default)]
struct Progress {
    before: Counters,
    /// Since when requests have been waiting while none has completed.
    waiting_since: Option<Duration>,
    slow_samples: u32,
}

impl Progress {
    fn record(&mut self, now: Counters, uptime: Duration) -> Option<DiskFault> {
        let before = std::mem::replace(&mut self.before, now);
        let writes = now.writes.saturating_sub(before.writes);
        let has_completed = writes > 0 || now.reads != before.reads;

        let since = self.waiting_since.filter(|_| !has_completed).unwrap_or(uptime);
        self.waiting_since = (now.in_flight > 0).then_some(since);

        match now.write_ms.saturating_sub(before.write_ms).checked_div(writes) {
            Some(SLOW_WRITE_MS..) => self.slow_samples += 1,
            None if now.in_flight > 0 => {}
            _ => self.slow_samples = 0,
        }

        if self.waiting_since.is_some_and(|since| uptime >= since + STALL) {
            return Some(DiskFault::Stalled);
        }
        (self.slow_samples >= SLOW_SAMPLES).then_some(DiskFault::Slow)
    }
}

/// Samples the file system of one directory. A hung disk blocks one thread, and never the caller.
pub struct DiskMonitor {
    latest: DiskHealth,
    started: Instant,
    pending: Option<(Instant, JoinHandle<std::io::Result<Reading>>)>,
    progress: Progress,
    forecast: Forecast,
}

impl DiskMonitor {
    pub fn new(path: PathBuf) -> DiskMonitor {
        DiskMonitor {
            latest: DiskHealth { path, ..DiskHealth::default() },
            started: Instant::now(),
            pending: None,
            progress: Progress::default(),
            forecast: Forecast::default(),
        }
    }

    /// `None` if the directory does not exist.
    pub async fn sample(&mut self) -> Option<DiskHealth> {
        let dir = self.latest.path.clone();
        let start = || (Instant::now(), tokio::task::spawn_blocking(move || read(&dir)));
        let (begun, reading) = self.pending.get_or_insert_with(start);

        let Ok(finished) = tokio::time::timeout(READ_WAIT, reading).await else {
            if begun.elapsed() >= STALL {
                self.latest.fault = Some(DiskFault::Stalled);
            }
            return Some(self.latest.clone());
        };
        self.pending = None;

        match finished.map_err(std::io::Error::other).flatten() {
            Ok(reading) => self.record(&reading),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return None,
            Err(_) => self.latest.fault = Some(DiskFault::Failing),
        }
        Some(self.latest.clone())
    }

    fn record(&mut self, reading: &Reading) {
        let uptime = self.started.elapsed();
        let of_device = reading.counters.and_then(|counters| self.progress.record(counters, uptime));

        self.latest.device = reading.device;
        self.latest.space = reading.space.with_forecast(&mut self.forecast, uptime);
        self.latest.fault = reading.is_read_only.then_some(DiskFault::ReadOnly).or(of_device);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each sample is 5 s after the one before, and has the total writes, their milliseconds, and those in flight.
    fn verdict(samples: &[(u64, u64, u64)]) -> Option<DiskFault> {
        let mut progress = Progress::default();
        let record = |(&(writes, write_ms, in_flight), turn)| {
            progress.record(Counters { reads: 0, writes, write_ms, in_flight }, Duration::from_secs(5) * turn)
        };
        samples.iter().zip(0_u32..).map(record).fold(None, |_, latest| latest)
    }

    #[test]
    fn a_disk_is_judged_by_the_writes_that_it_completes() {
        assert_eq!(verdict(&[(9, 9, 0), (9, 9, 0), (9, 9, 0)]), None, "idle");
        assert_eq!(verdict(&[(9, 9, 4), (900, 900, 4), (2000, 2000, 4)]), None, "busy");
        assert_eq!(verdict(&[(9, 9, 0), (9, 9, 0), (9, 9, 1)]), None, "a write has just begun");
        assert_eq!(verdict(&[(9, 9, 1), (9, 9, 1), (9, 9, 2)]), Some(DiskFault::Stalled));
        assert_eq!(verdict(&[(9, 9, 1), (9, 9, 1), (9, 9, 2), (11, 20_000, 0)]), None, "released");
        assert_eq!(verdict(&[(9, 9, 1), (11, 6000, 1), (13, 12_000, 1)]), Some(DiskFault::Slow));
        assert_eq!(verdict(&[(9, 9, 1), (11, 6000, 1), (13, 12_000, 1), (13, 12_000, 0)]), None, "idle again");
    }

    #[test]
    fn reads_the_kernels_counters() {
        let stat = "  10 1 80 7 20 2 160 900 3 50 60 0 0 0 0 4 5\n";
        assert_eq!(parse(stat), Some(Counters { reads: 10, writes: 20, write_ms: 900, in_flight: 3 }));
        assert_eq!(parse(""), None);
    }
}
