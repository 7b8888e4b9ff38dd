//! The memory that a cgroup holds, as opposed to the page cache that it borrows, and a ceiling for a tree of cgroups.

use super::{Cgroup, read_number, write};
use crate::error::Result;

/// A cgroup's memory in bytes, without the cached files that the kernel can drop.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HeldMemory {
    /// What its processes free when they exit.
    pub anonymous: u64,
    /// Shared memory and files in tmpfs, which may outlive them.
    pub shared: u64,
    /// Both of those, and the kernel's own memory for the cgroup.
    pub unreclaimable: u64,
}

impl HeldMemory {
    fn parse(stat: &str, charged_bytes: u64) -> HeldMemory {
        let value = |key: &str| stat.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.parse().ok());
        // On v1, only the keys with the prefix include the descendants.
        let total = |key: &str| value(&format!("total_{key}")).or_else(|| value(key)).unwrap_or(0u64);

        let anonymous = total("anon").max(total("rss"));
        let shared = total("shmem");
        let reclaimable = total("active_file") + total("inactive_file") + total("slab_reclaimable");
        let unreclaimable = charged_bytes.saturating_sub(reclaimable).max(anonymous + shared);
        HeldMemory { anonymous, shared, unreclaimable }
    }

    /// The memory that its programs have asked for.
    pub fn bytes(self) -> u64 {
        self.anonymous + self.shared
    }
}

impl Cgroup {
    /// All zero if the cgroup is gone.
    pub fn held_memory(&self) -> HeldMemory {
        let Some(dir) = self.find("memory") else { return HeldMemory::default() };

        let stat = std::fs::read_to_string(dir.join("memory.stat")).unwrap_or_default();
        let charged_file = if self.unified { "memory.current" } else { "memory.usage_in_bytes" };
        HeldMemory::parse(&stat, read_number(&dir.join(charged_file)))
    }

    pub(super) fn memory_limit_file(&self) -> &'static str {
        if self.unified { "memory.max" } else { "memory.limit_in_bytes" }
    }

    /// Unlike a container's limit, this one lets the kernel swap the rest out.
    pub fn limit_resident_memory(&self, bytes: u64) -> Result<()> {
        self.write_memory_limit(&bytes.to_string())
    }

    /// Undoes [`Cgroup::limit_resident_memory`].
    pub fn lift_memory_limit(&self) -> Result<()> {
        self.write_memory_limit(if self.unified { "max" } else { "-1" })
    }

    fn write_memory_limit(&self, value: &str) -> Result<()> {
        self.find("memory").map_or(Ok(()), |dir| write(&dir.join(self.memory_limit_file()), value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_files_are_not_held() {
        let v1 = "rss 1\nshmem 1\nactive_file 1\ntotal_rss 300\ntotal_rss_huge 7\ntotal_shmem 50\n\
                  total_inactive_file 200\ntotal_active_file 400\n";
        let v2 = "anon 300\nshmem 50\nanon_thp 7\ninactive_file 200\nactive_file 370\nslab_reclaimable 30\n";

        for stat in [v1, v2] {
            assert_eq!(HeldMemory::parse(stat, 1000), HeldMemory { anonymous: 300, shared: 50, unreclaimable: 400 });
            assert_eq!(HeldMemory::parse(stat, 100).unreclaimable, 350, "the two files are read at different times");
        }
        assert_eq!(HeldMemory::parse("", 0), HeldMemory::default());
    }
}
