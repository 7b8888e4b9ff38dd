//! Keeps a build from harming the services of its machine: it gets what they leave, and is the first to be killed.

use crate::error::{Error, Result};
use skiff_runtime::Resources;
use skiff_runtime::cgroup::Cgroup;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The kernel kills a process with this score first.
pub const OOM_SCORE: i32 = 1000;
pub const MEMORY_ADVICE: &str =
    "a build gets only what the services and the namespace's limits leave, so use less, or build on a larger machine";
/// An eighth of a process's usual weight.
const CPU_SHARES: u64 = 128;
/// Twice the amount at which a node starts to evict pods.
const MEMORY_RESERVE: u64 = 200 << 20;
/// Stopping a build that uses less would help nobody.
const MEMORY_MIN: u64 = 64 << 20;
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

fn memory_limit(available: u64) -> u64 {
    available.saturating_sub(MEMORY_RESERVE).max(available / 2).max(MEMORY_MIN)
}

/// The blocks or inodes that must stay free. A node evicts pods below 5%.
fn disk_reserve(free: u64, total: u64) -> u64 {
    if free > total / 100 * 7 { total / 100 * 6 } else { free / 2 }
}

/// The free and the total amount, of blocks and of inodes.
fn measure_disk(dir: &Path) -> Result<[(u64, u64); 2]> {
    let disk = nix::sys::statvfs::statvfs(dir).map_err(std::io::Error::from).map_err(Error::io("measure", dir))?;
    Ok([(disk.blocks_available(), disk.blocks()), (disk.files_available(), disk.files())])
}

/// The limits of a running build.
pub struct Limits {
    cgroup: Cgroup,
    dir: PathBuf,
    disk_reserves: [u64; 2],
    started: Instant,
    timeout: Duration,
}

impl Limits {
    /// `outermost` is the cgroup itself, or that of its pod, whose whole limit the build may use.
    pub(crate) fn apply(cgroup: &Cgroup, outermost: Cgroup, dir: PathBuf, timeout: Duration) -> Result<Limits> {
        let score = Path::new("/proc/self/oom_score_adj");
        std::fs::write(score, OOM_SCORE.to_string()).map_err(Error::io("write", score))?;

        cgroup.limit(&Resources { cpu_shares: CPU_SHARES, ..Resources::default() })?;
        cgroup.limit_resident_memory(memory_limit(outermost.available_memory()?))?;

        let disk_reserves = measure_disk(&dir)?.map(|(free, total)| disk_reserve(free, total));
        Ok(Limits { cgroup: outermost, dir, disk_reserves, started: Instant::now(), timeout })
    }

    /// Completes with the reason when the build has to stop.
    pub async fn exceeded(&self) -> Error {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if let Err(error) = self.check() {
                return error;
            }
        }
    }

    /// Like [`Limits::exceeded`], for a thread of its own.
    pub(crate) fn wait_until_exceeded(&self) -> Error {
        loop {
            std::thread::sleep(CHECK_INTERVAL);
            if let Err(error) = self.check() {
                return error;
            }
        }
    }

    fn check(&self) -> Result<()> {
        let stop = |reason: String| Err(Error::new(format!("the build was stopped, because {reason}")));
        if self.started.elapsed() > self.timeout {
            return stop(format!("it took over {} s; SKIFF_BUILD_TIMEOUT sets that limit", self.timeout.as_secs()));
        }

        if measure_disk(&self.dir)?.iter().zip(self.disk_reserves).any(|((free, _), reserve)| *free < reserve) {
            return stop("its disk is nearly full; write less, or free some space".into());
        }

        // Services and other builds may have grown since the limit was set.
        if self.cgroup.available_memory()? < MEMORY_RESERVE / 2 && self.cgroup.details().rss_bytes > MEMORY_MIN {
            return stop(format!("its machine ran out of memory; {MEMORY_ADVICE}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_leaves_a_reserve() {
        for (available, limit) in [(8000, 7800), (500, 300), (300, 150), (10, 64)] {
            assert_eq!(memory_limit(available << 20), limit << 20, "{available}");
        }
        // Some file systems count no inodes.
        for (free, total, reserve) in [(900, 1000, 60), (71, 1000, 60), (40, 1000, 20), (0, 0, 0)] {
            assert_eq!(disk_reserve(free, total), reserve, "{free} of {total}");
        }
    }
}
