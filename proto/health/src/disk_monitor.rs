//! Measures a file system without writing to it: its space, and whether it completes the writes of others.

use crate::disk::{DiskFault, DiskHealth, STALL, Space};
use crate::forecast::Forecast;
use nix::NixPath as _;
use nix::errno::Errno;
use nix::sys::stat::{major, minor};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// A disk is slow if in consecutive samples it is this busy, and yet completes less than a worn memory card. Latency
/// would not do: a deep queue raises it on a sound disk.
const BUSY_PERCENT: u64 = 70;
const REQUESTS_PER_SECOND_MIN: u64 = 15;
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;
const SECTOR_BYTES: u64 = 512;
const SLOW_SAMPLES: u32 = 2;
/// A shorter interval says little about a disk.
const SAMPLE_MIN_MS: u64 = 2000;
/// The time for which a caller waits for a reading. A later one counts for the next sample.
const READ_WAIT: Duration = Duration::from_millis(500);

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
}

/// The counters of a block device. Source: the kernel's `Documentation/block/stat.rst`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Counters {
    /// The reads, writes and discards that it has completed.
    requests: u64,
    sectors: u64,
    busy_ms: u64,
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
    let rejects_writes = nix::unistd::unlink(&dir.join(".absent")) == Err(Errno::EROFS);

    let device = std::fs::metadata(dir)?.dev();
    let block = PathBuf::from(format!("/sys/dev/block/{}:{}", major(device), minor(device)));
    let counters = std::fs::read_to_string(block.join("stat")).ok().and_then(|text| parse(&text));

    let is_read_only = rejects_writes || ext4_options(&block).is_some_and(|options| has_stopped(&options));
    if !is_read_only {
        check_attributes(dir)?;
    }
    Ok(Reading { device, space: Space::of(dir)?, is_read_only, counters })
}

/// One option a line. `None` for another kind of file system.
fn ext4_options(block: &Path) -> Option<String> {
    let device = block.read_link().ok()?;
    std::fs::read_to_string(Path::new("/proc/fs/ext4").join(device.file_name()?).join("options")).ok()
}

/// After an error, ext4 of Linux 6.15 or later keeps the option `rw`, and adds one of these.
fn has_stopped(options: &str) -> bool {
    options.lines().any(|option| matches!(option, "emergency_ro" | "shutdown"))
}

/// Some kernels, such as 6.12, stop ext4 without showing that. They then fail this call before it looks anything up.
fn check_attributes(dir: &Path) -> nix::Result<()> {
    let size = dir.with_nix_path(|path| {
        // SAFETY: both strings end with a null byte, and with a size of 0 the call writes to no buffer.
        Errno::result(unsafe { nix::libc::getxattr(path.as_ptr(), c"user.skiff".as_ptr(), std::ptr::null_mut(), 0) })
    })?;
    if size == Err(Errno::EIO) { Err(Errno::EIO) } else { Ok(()) }
}

fn parse(stat: &str) -> Option<Counters> {
    let fields: Vec<u64> = stat.split_whitespace().map(|field| field.parse().ok()).collect::<Option<_>>()?;
    let sum = |indexes: [usize; 3]| indexes.iter().filter_map(|index| fields.get(*index)).sum();
    Some(Counters {
        requests: sum([0, 4, 11]),
        sectors: sum([2, 6, 13]),
        in_flight: *fields.get(8)?,
        busy_ms: *fields.get(9)?,
    })
}

/// Compares successive counters of a device.
#[derive(Default)]
struct Progress {
    before: Option<(Duration, Counters)>,
    /// Since when requests have been waiting while none has completed.
    waiting_since: Option<Duration>,
    slow_samples: u32,
    /// Its bytes per second, if it was busy during the last interval.
    busy_throughput: Option<u64>,
    fault: Option<DiskFault>,
}

impl Progress {
    fn record(&mut self, now: Counters, uptime: Duration) -> Option<DiskFault> {
        let (previous_uptime, before) = *self.before.get_or_insert((uptime, now));
        let elapsed_ms = uptime.saturating_sub(previous_uptime).as_millis() as u64;
        if elapsed_ms < SAMPLE_MIN_MS {
            return self.fault;
        }
        self.before = Some((uptime, now));

        let requests = now.requests.saturating_sub(before.requests);
        let waited_before = self.waiting_since.or((before.in_flight > 0).then_some(previous_uptime));
        let since = waited_before.filter(|_| requests == 0).unwrap_or(uptime);
        self.waiting_since = (now.in_flight > 0).then_some(since);

        let bytes = now.sectors.saturating_sub(before.sectors) * SECTOR_BYTES;
        let is_busy = now.busy_ms.saturating_sub(before.busy_ms) * 100 >= BUSY_PERCENT * elapsed_ms;
        self.busy_throughput = is_busy.then_some(bytes * 1000 / elapsed_ms);

        let is_slow = is_busy
            && requests * 1000 < REQUESTS_PER_SECOND_MIN * elapsed_ms
            && bytes * 1000 < BYTES_PER_SECOND_MIN * elapsed_ms;
        self.slow_samples = if is_slow { self.slow_samples + 1 } else { 0 };

        self.fault = match self.waiting_since {
            Some(since) if uptime >= since + STALL => Some(DiskFault::Stalled),
            _ => (self.slow_samples >= SLOW_SAMPLES).then_some(DiskFault::Slow),
        };
        self.fault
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

    /// The bytes per second that the device transfers, if it is busy most of the time.
    pub fn busy_throughput(&self) -> Option<u64> {
        self.progress.busy_throughput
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

    /// Each interval of 5 s has its completed requests, their KiB, its busy seconds, and the requests left in flight.
    fn verdict(intervals: &[[u64; 4]]) -> Option<DiskFault> {
        let mut progress = Progress::default();
        let mut total = Counters::default();
        let mut fault = progress.record(total, Duration::ZERO);

        for (&[requests, kib, busy_seconds, in_flight], turn) in intervals.iter().zip(1_u32..) {
            total.requests += requests;
            total.sectors += 2 * kib;
            total.busy_ms += 1000 * busy_seconds;
            fault = progress.record(Counters { in_flight, ..total }, Duration::from_secs(5) * turn);
        }
        fault
    }

    #[test]
    fn a_disk_is_judged_by_the_requests_that_it_completes() {
        let idle = [0, 0, 0, 0];
        let hung = [0, 0, 5, 2];
        let slow = [6, 24, 5, 1];

        assert_eq!(verdict(&[idle; 3]), None);
        assert_eq!(verdict(&[[400, 1600, 5, 32]; 3]), None, "a saturated hard disk");
        assert_eq!(verdict(&[[50, 50_000, 5, 32]; 3]), None, "a memory card with a large file");
        assert_eq!(verdict(&[idle, idle, [0, 0, 0, 1]]), None, "a write has just begun");
        assert_eq!(verdict(&[hung; 3]), Some(DiskFault::Stalled));
        assert_eq!(verdict(&[hung, hung, hung, [9, 36, 1, 0]]), None, "released");
        assert_eq!(verdict(&[idle, slow]), None);
        assert_eq!(verdict(&[slow, slow]), Some(DiskFault::Slow));
    }

    #[test]
    fn a_programs_own_writes_show_what_the_device_does_not() {
        let fault = |pending, recent| {
            DiskHealth::default().with_writes(Duration::from_secs(pending), Duration::from_secs(recent)).fault
        };
        assert_eq!([fault(2, 0), fault(0, 1), fault(9, 1)], [None, Some(DiskFault::Slow), Some(DiskFault::Stalled)]);
    }

    #[test]
    fn ext4_may_stop_writing_and_keep_its_option_rw() {
        assert!(!has_stopped("rw\nerrors=remount-ro\n"));
        assert!(has_stopped("rw\nerrors=remount-ro\nemergency_ro\n"));
        assert!(has_stopped("rw\nshutdown\n"));
    }

    #[test]
    fn reads_the_kernels_counters() {
        let stat = "  10 1 80 7 20 2 160 900 3 50 60 1 0 8 0 4 5\n";
        assert_eq!(parse(stat), Some(Counters { requests: 31, sectors: 248, busy_ms: 50, in_flight: 3 }));
        assert_eq!(parse(""), None);
    }
}
