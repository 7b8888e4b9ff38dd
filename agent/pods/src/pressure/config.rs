//! From when on a node is under pressure, and what it does before.

use std::time::Duration;

use crate::pressure::reserved::Reserved;
use crate::pressure::signals::{Amount, Signal};
use crate::pressure::soft::Soft;
use crate::pressure::thresholds::Thresholds;
use crate::spec::resources::NodeCapacity;

/// What a node is held to.
#[derive(Debug, Clone, PartialEq)]
pub struct PressureConfig {
    /// Below these pods are evicted at once.
    pub eviction_hard: Thresholds,
    /// Below these after a while.
    pub eviction_soft: Soft,
    /// What pods cannot have at all.
    pub reserved: Reserved,
    /// How long a condition stays after what it says has ended.
    pub transition_period: Duration,
    /// When unused images go though nobody wants their room yet.
    pub image_gc: ImageGc,
}

/// Shares of the images' file system that are in use, in percent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ImageGc {
    /// From here on unused images go; 100 for never.
    pub high_percent: u8,
    /// Until here.
    pub low_percent: u8,
}

/// The kubelet's.
impl Default for PressureConfig {
    fn default() -> PressureConfig {
        PressureConfig {
            eviction_hard: Thresholds::default(),
            eviction_soft: Soft::default(),
            reserved: Reserved::default(),
            transition_period: Duration::from_secs(300),
            image_gc: ImageGc { high_percent: 85, low_percent: 80 },
        }
    }
}

impl PressureConfig {
    /// For nodes on a machine that is not theirs: nothing is ever too little.
    pub fn none() -> PressureConfig {
        PressureConfig {
            eviction_hard: Thresholds::none(),
            image_gc: ImageGc { high_percent: 100, low_percent: 80 },
            ..PressureConfig::default()
        }
    }
}

impl PressureConfig {
    /// What pods can have of a machine: what is neither kept, nor so little that pods would be evicted for it.
    pub fn allocatable(&self, capacity: NodeCapacity) -> NodeCapacity {
        let Reserved { cpu_millis, memory_bytes, ephemeral_storage_bytes } = self.reserved;
        let threshold = |signal: Signal, capacity: i64| {
            let below = self.eviction_hard.threshold(signal, u64::try_from(capacity).unwrap_or(0));
            i64::try_from(below).unwrap_or(i64::MAX)
        };
        let left = |capacity: i64, kept: i64| capacity.saturating_sub(kept).max(0);
        let memory = memory_bytes.saturating_add(threshold(Signal::Memory, capacity.memory_bytes));
        let disk = capacity.ephemeral_storage_bytes;
        NodeCapacity {
            cpu_millis: left(capacity.cpu_millis, cpu_millis),
            memory_bytes: left(capacity.memory_bytes, memory),
            ephemeral_storage_bytes: left(
                disk,
                ephemeral_storage_bytes.saturating_add(threshold(Signal::NodeFs, disk)),
            ),
        }
    }
}

impl ImageGc {
    pub fn is_due(self, disk: Amount) -> bool {
        self.high_percent < 100 && used_percent(disk) >= u64::from(self.high_percent)
    }

    pub fn is_done(self, disk: Amount) -> bool {
        let free_percent = u64::from(100 - self.low_percent.min(100));
        u128::from(disk.available) * 100 >= u128::from(disk.capacity) * u128::from(free_percent)
    }
}

/// As the kubelet counts: what is kept for the administrator is in use.
pub fn used_percent(disk: Amount) -> u64 {
    let free = u128::from(disk.available) * 100 / u128::from(disk.capacity.max(1));
    100 - u64::try_from(free).unwrap_or(100).min(100)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unused_images_go_from_85_to_80_percent() {
        let check = |available: u64, is_due: bool, is_done: bool| {
            let (gc, disk) = (PressureConfig::default().image_gc, Amount { available, capacity: 1000 });
            assert_eq!((gc.is_due(disk), gc.is_done(disk)), (is_due, is_done), "{available} of 1000 free");
            assert!(!PressureConfig::none().image_gc.is_due(disk));
        };
        check(0, true, false);
        check(159, true, false);
        check(160, false, false);
        check(199, false, false);
        check(200, false, true);
        check(1000, false, true);
    }

    #[test]
    fn what_is_left_for_pods() {
        let machine = NodeCapacity { cpu_millis: 2000, memory_bytes: 1 << 30, ephemeral_storage_bytes: 100 << 30 };
        let check = |config: &PressureConfig, cpu_millis: i64, memory_mib: i64, disk_gib: i64| {
            let left = config.allocatable(machine);
            let found = (left.cpu_millis, left.memory_bytes >> 20, left.ephemeral_storage_bytes >> 30);
            assert_eq!(found, (cpu_millis, memory_mib, disk_gib), "{config:?}");
        };
        check(&PressureConfig::none(), 2000, 1024, 100);
        check(&PressureConfig::default(), 2000, 924, 95);
        let kept = |text: &str| PressureConfig { reserved: text.parse().unwrap(), ..PressureConfig::default() };
        check(&kept("cpu=500m,memory=200Mi,ephemeral-storage=5Gi"), 1500, 724, 90);
        check(&kept("cpu=3,memory=2Gi"), 0, 0, 95);
    }
}
