//! Eviction signals: available memory, disk space, inodes and PIDs.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const STALL_PERCENT: f64 = 20.0;

/// An eviction signal, in order of urgency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    /// What the kernel can give to programs without swapping.
    Memory,
    /// Free bytes on the file system for pod volumes, logs and writable layers.
    NodeFs,
    /// Its inodes.
    NodeFsInodes,
    /// Free bytes on the image file system, which is usually the same one.
    ImageFs,
    /// Its inodes.
    ImageFsInodes,
    /// Process ids.
    Pids,
}

/// The resource behind a signal, as named in messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    Memory,
    Storage,
    Inodes,
    Pids,
}

impl Signal {
    pub const ALL: [Signal; 6] =
        [Signal::Memory, Signal::NodeFs, Signal::NodeFsInodes, Signal::ImageFs, Signal::ImageFsInodes, Signal::Pids];

    pub fn name(self) -> &'static str {
        match self {
            Signal::Memory => "memory.available",
            Signal::NodeFs => "nodefs.available",
            Signal::NodeFsInodes => "nodefs.inodesFree",
            Signal::ImageFs => "imagefs.available",
            Signal::ImageFsInodes => "imagefs.inodesFree",
            Signal::Pids => "pid.available",
        }
    }

    pub fn resource(self) -> Resource {
        match self {
            Signal::Memory => Resource::Memory,
            Signal::NodeFs | Signal::ImageFs => Resource::Storage,
            Signal::NodeFsInodes | Signal::ImageFsInodes => Resource::Inodes,
            Signal::Pids => Resource::Pids,
        }
    }
}

impl Resource {
    pub fn name(self) -> &'static str {
        match self {
            Resource::Memory => "memory",
            Resource::Storage => "ephemeral-storage",
            Resource::Inodes => "inodes",
            Resource::Pids => "pids",
        }
    }

    /// Whether this is a file system resource.
    pub fn is_disk(self) -> bool {
        matches!(self, Resource::Storage | Resource::Inodes)
    }
}

/// Bytes, inodes or process ids.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Amount {
    pub available: u64,
    pub capacity: u64,
}

/// A snapshot of all signals. Unavailable ones are omitted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SignalReadings {
    pub amounts: BTreeMap<Signal, Amount>,
    /// Images are on a separate file system, which pods do not write to.
    pub has_separate_image_fs: bool,
}

impl SignalReadings {
    /// Reads the signals for the machine and for the file systems of two directories.
    pub fn read(node_dir: &Path, image_dir: &Path) -> SignalReadings {
        let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let mut amounts = BTreeMap::new();

        let memory = Memory::read(&text("/proc/meminfo"));
        amounts.insert(Signal::Memory, Amount { available: memory.available_bytes, capacity: memory.capacity_bytes });

        let file_systems =
            [(node_dir, Signal::NodeFs, Signal::NodeFsInodes), (image_dir, Signal::ImageFs, Signal::ImageFsInodes)];
        for (dir, bytes, inodes) in file_systems {
            let Ok(stats) = nix::sys::statvfs::statvfs(dir) else { continue };
            let size = stats.fragment_size();
            let space = Amount { available: stats.blocks_available() * size, capacity: stats.blocks() * size };
            amounts.insert(bytes, space);
            amounts.insert(inodes, Amount { available: stats.files_available(), capacity: stats.files() });
        }

        let limits = ["/proc/sys/kernel/pid_max", "/proc/sys/kernel/threads-max"].map(text);
        amounts.extend(pids(&limits, &text("/proc/loadavg")).map(|amount| (Signal::Pids, amount)));

        // File systems with dynamic inodes report a capacity of zero.
        amounts.retain(|_, amount| amount.capacity > 0);
        let device = |dir: &Path| fs::metadata(dir).map(|metadata| metadata.dev()).ok();
        SignalReadings { amounts, has_separate_image_fs: device(node_dir) != device(image_dir) }
    }
}

/// Available PIDs: the lower kernel limit minus the count of processes and threads (proc(5), `/proc/loadavg`).
fn pids(limits: &[String], load: &str) -> Option<Amount> {
    let capacity = limits.iter().filter_map(|limit| limit.trim().parse::<u64>().ok()).min()?;
    let used: u64 = load.split_whitespace().nth(3)?.split_once('/')?.1.parse().ok()?;
    Some(Amount { available: capacity.saturating_sub(used), capacity })
}

/// Whether all tasks have waited for memory during much of the last 10 s. False if the kernel does not measure that.
pub fn is_memory_stalling() -> bool {
    fs::read_to_string("/proc/pressure/memory").is_ok_and(|text| full_stall_percent(&text) >= Some(STALL_PERCENT))
}

/// From the kernel's documentation, "PSI - Pressure Stall Information".
fn full_stall_percent(text: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix("full avg10=")?.split(' ').next()?.parse().ok())
}

/// The machine's memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Memory {
    pub capacity_bytes: u64,
    pub used_bytes: u64,
    /// Used memory minus the inactive page cache, as the kubelet reports it.
    pub working_set_bytes: u64,
    /// The kernel's estimate of what it can free, which includes active page cache.
    pub available_bytes: u64,
}

impl Memory {
    /// From the text of `/proc/meminfo`.
    pub fn read(text: &str) -> Memory {
        let bytes = |key: &str| {
            let value = text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(':'));
            value.and_then(|value| value.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or_default() * 1024
        };
        let capacity_bytes = bytes("MemTotal");
        let used_bytes = capacity_bytes.saturating_sub(bytes("MemFree"));
        let working_set_bytes = used_bytes.saturating_sub(bytes("Inactive(file)"));

        // Some sandboxes omit the estimate, which must not look like a shortage.
        let available_bytes =
            if text.contains("MemAvailable:") { bytes("MemAvailable") } else { capacity_bytes - working_set_bytes };
        Memory { capacity_bytes, used_bytes, working_set_bytes, available_bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_proc_files() {
        let text = "MemTotal:  1000 kB\nMemFree:  300 kB\nInactive:  500 kB\nInactive(file):  200 kB\n";
        let expected = Memory {
            capacity_bytes: 1000 << 10,
            used_bytes: 700 << 10,
            working_set_bytes: 500 << 10,
            available_bytes: 500 << 10,
        };

        assert_eq!(Memory::read(text), expected);
        assert_eq!(Memory::read(&format!("{text}MemAvailable:  800 kB\n")).available_bytes, 800 << 10);
        assert_eq!(Memory::read("odd"), Memory::default());

        let limits = ["32768\n".to_owned(), "190000\n".to_owned()];
        assert_eq!(pids(&limits, "0.1 0.2 0.3 3/768 999\n"), Some(Amount { available: 32_000, capacity: 32_768 }));
        assert_eq!(pids(&limits, "odd"), None);

        let stalls =
            "some avg10=61.00 avg60=9.00 avg300=2.00 total=7\nfull avg10=40.50 avg60=6.00 avg300=1.00 total=5\n";
        assert_eq!([stalls, ""].map(full_stall_percent), [Some(40.5), None]);
    }

    #[test]
    fn reads_signals_from_this_machine() {
        let observed = SignalReadings::read(Path::new("/"), Path::new("/"));
        let amount = |signal: Signal| observed.amounts.get(&signal).copied().unwrap_or_default();

        for signal in [Signal::Memory, Signal::NodeFs, Signal::Pids] {
            assert!(amount(signal).capacity > amount(signal).available, "{signal:?}: {:?}", amount(signal));
        }
        assert!(
            !observed.has_separate_image_fs
                && SignalReadings::read(Path::new("/"), Path::new("/proc")).has_separate_image_fs
        );
    }
}
