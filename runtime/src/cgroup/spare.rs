//! Confines a cgroup to the CPU time and the memory that other processes leave unused.

use super::{Cgroup, read_keyed, read_number, write_if_present};
use crate::error::{Context as _, Result, on};
use std::path::Path;

impl Cgroup {
    /// Lets its siblings preempt it at once (Linux 5.15). Pods without requests have the lowest weight already.
    pub fn run_when_idle(&self) -> Result<()> {
        self.find("cpu").map_or(Ok(()), |dir| write_if_present(&dir.join("cpu.idle"), "1"))
    }

    /// The bytes that processes can still get from the machine, and within the limits of this cgroup's ancestors.
    pub fn available_memory(&self) -> Result<u64> {
        let file = Path::new("/proc/meminfo");
        let text = std::fs::read_to_string(file).context(on("read", file))?;
        let kib =
            text.lines().find_map(|line| line.strip_prefix("MemAvailable:")?.split_whitespace().next()?.parse().ok());

        let keys = if self.unified { ["anon", "shmem"] } else { ["total_rss", "total_shmem"] };
        let left_in = |dir: &Path| {
            let limit =
                Some(read_number(&dir.join(self.memory_limit_file()))).filter(|limit| (1..1 << 62).contains(limit))?;
            Some(limit.saturating_sub(keys.iter().map(|key| read_keyed(&dir.join("memory.stat"), key)).sum()))
        };
        let ancestors = self.find("memory").into_iter().flat_map(|dir| dir.ancestors().skip(1));
        Ok(ancestors.filter_map(left_in).fold(kib.map_or(1 << 62, |kib: u64| kib << 10), u64::min))
    }
}
