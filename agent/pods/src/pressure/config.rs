//! Configuration of eviction thresholds, reserved resources and image garbage collection.

use crate::pressure::reserved::Reserved;
use crate::pressure::signals::{Amount, Signal};
use crate::pressure::soft::SoftEviction;
use crate::pressure::thresholds::Thresholds;
use crate::spec::resources::NodeCapacity;
use std::time::Duration;

/// Long enough to keep a condition from flapping, and for people to see it.
const TRANSITION_PERIOD: Duration = Duration::from_secs(10);

/// A node's pressure settings.
#[derive(Debug, Clone, PartialEq)]
pub struct PressureConfig {
    /// Thresholds that trigger immediate eviction.
    pub eviction_hard: Thresholds,
    /// Thresholds that trigger eviction after a grace period.
    pub eviction_soft: SoftEviction,
    /// The user has set thresholds. They evict pods as the kubelet's do, also those that have not grown.
    pub has_own_thresholds: bool,
    /// Resources reserved for the system.
    pub reserved: Reserved,
    /// How long a condition persists after the shortage is over, if the user has set that.
    pub own_transition_period: Option<Duration>,
    /// Thresholds for image garbage collection.
    pub image_gc: ImageGc,
}

/// Image file system usage thresholds, in percent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ImageGc {
    /// Usage at which collection starts; 100 disables it.
    pub high_percent: u8,
    /// Usage at which collection stops.
    pub low_percent: u8,
}

impl Default for PressureConfig {
    fn default() -> PressureConfig {
        PressureConfig {
            eviction_hard: Thresholds::default(),
            eviction_soft: SoftEviction::default(),
            reserved: Reserved::default(),
            has_own_thresholds: false,
            own_transition_period: None,
            image_gc: ImageGc { high_percent: 85, low_percent: 80 },
        }
    }
}

impl PressureConfig {
    /// Disables all thresholds, for nodes that share their machine.
    pub fn none() -> PressureConfig {
        PressureConfig {
            eviction_hard: Thresholds::none(),
            has_own_thresholds: true,
            image_gc: ImageGc { high_percent: 100, low_percent: 80 },
            ..PressureConfig::default()
        }
    }

    /// How long a condition persists after the shortage is over.
    pub fn transition_period(&self) -> Duration {
        self.own_transition_period.unwrap_or(TRANSITION_PERIOD)
    }

    /// Whether pods with a controller or a claim start in spite of a condition. Under the user's own thresholds, they
    /// would be evicted again at once.
    pub fn admits_under_pressure(&self) -> bool {
        !self.has_own_thresholds && self.own_transition_period.is_none()
    }

    /// The free bytes of a disk below which the node has disk pressure.
    pub fn disk_threshold(&self, capacity: u64) -> u64 {
        self.highest_threshold([Signal::NodeFs, Signal::ImageFs], capacity)
    }

    pub(crate) fn highest_threshold<const N: usize>(&self, signals: [Signal; N], capacity: u64) -> u64 {
        let lists = [&self.eviction_hard, &self.eviction_soft.thresholds];
        lists.iter().flat_map(|list| signals.map(|signal| list.threshold(signal, capacity))).max().unwrap_or(0)
    }

    /// The allocatable resources: capacity minus reservations and hard eviction thresholds.
    pub fn allocatable(&self, capacity: NodeCapacity) -> NodeCapacity {
        let Reserved { cpu_millis, memory_bytes, ephemeral_storage_bytes } = self.reserved;
        let threshold = |signal: Signal, capacity: i64| {
            let minimum = self.eviction_hard.threshold(signal, u64::try_from(capacity).unwrap_or(0));
            i64::try_from(minimum).unwrap_or(i64::MAX)
        };

        let remaining = |capacity: i64, withheld: i64| capacity.saturating_sub(withheld).max(0);
        let memory = memory_bytes.saturating_add(threshold(Signal::Memory, capacity.memory_bytes));
        let disk = capacity.ephemeral_storage_bytes;
        NodeCapacity {
            cpu_millis: remaining(capacity.cpu_millis, cpu_millis),
            memory_bytes: remaining(capacity.memory_bytes, memory),
            ephemeral_storage_bytes: remaining(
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

    /// A server rejects images once a tenth of its disk or 2 GiB is left, and a build needs space before that.
    pub fn leaves_no_room_for_deploys(self, disk: Amount) -> bool {
        self.high_percent < 100 && disk.available < (disk.capacity / 5).min(4 << 30)
    }

    pub fn is_done(self, disk: Amount) -> bool {
        let free_percent = u64::from(100 - self.low_percent.min(100));
        u128::from(disk.available) * 100 >= u128::from(disk.capacity) * u128::from(free_percent)
    }
}

/// As in the kubelet, blocks reserved for root count as used.
pub fn used_percent(disk: Amount) -> u64 {
    let free = u128::from(disk.available) * 100 / u128::from(disk.capacity.max(1));
    100 - u64::try_from(free).unwrap_or(100).min(100)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_gc_runs_from_85_to_80_percent() {
        for (available, is_due, is_done) in [
            (0, true, false),
            (159, true, false),
            (160, false, false),
            (199, false, false),
            (200, false, true),
            (1000, false, true),
        ] {
            let gc = PressureConfig::default().image_gc;
            let disk = Amount { available, capacity: 1000 };
            assert_eq!((gc.is_due(disk), gc.is_done(disk)), (is_due, is_done), "{available} of 1000 free");
            assert!(!PressureConfig::none().image_gc.is_due(disk));
        }
    }

    #[test]
    fn caches_go_before_a_server_rejects_images() {
        for (available_gib, capacity_gib, expected) in [(1, 10, true), (2, 10, false), (3, 500, true), (4, 500, false)]
        {
            let disk = Amount { available: available_gib << 30, capacity: capacity_gib << 30 };

            assert_eq!(PressureConfig::default().image_gc.leaves_no_room_for_deploys(disk), expected, "{disk:?}");
            assert!(!PressureConfig::none().image_gc.leaves_no_room_for_deploys(disk));
        }
    }

    #[test]
    fn allocatable_excludes_reserved_and_thresholds() {
        let machine = NodeCapacity { cpu_millis: 2000, memory_bytes: 1 << 30, ephemeral_storage_bytes: 100 << 30 };
        let check = |config: &PressureConfig, cpu_millis: i64, memory_mib: i64, disk_gib: i64| {
            let allocatable = config.allocatable(machine);
            let found =
                (allocatable.cpu_millis, allocatable.memory_bytes >> 20, allocatable.ephemeral_storage_bytes >> 30);
            assert_eq!(found, (cpu_millis, memory_mib, disk_gib), "{config:?}");
        };

        check(&PressureConfig::none(), 2000, 1024, 100);
        check(&PressureConfig::default(), 2000, 924, 95);

        let with_reserved =
            |text: &str| PressureConfig { reserved: text.parse().unwrap(), ..PressureConfig::default() };
        check(&with_reserved("cpu=500m,memory=200Mi,ephemeral-storage=5Gi"), 1500, 724, 90);
        check(&with_reserved("cpu=3,memory=2Gi"), 0, 0, 95);
    }
}
