//! Computes the memory limit of all pods together, so that the kernel kills a pod's process before it takes the last
//! pages of the server, the data plane or sshd.
//!
//! The limit follows what the host's own programs leave, because no fixed amount fits every machine.

/// The limit is never lowered closer than this to what the pods hold, even if the host has caused the shortage.
const HEADROOM_BYTES: u64 = 32 << 20;
/// Smaller changes are not worth a write.
const STEP_BYTES: u64 = 8 << 20;

/// One reading of the machine, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct Reading {
    pub capacity: u64,
    pub available: u64,
    /// The eviction threshold.
    pub threshold: u64,
    /// What the pods hold and the kernel cannot reclaim.
    pub held: u64,
}

impl Reading {
    fn ceiling(self) -> u64 {
        // Less than the threshold, so that the node's own choice comes first, and whatever fits above it still fits.
        let reserve = (self.capacity / 16).min(self.threshold / 4 * 3);
        (self.held + self.available).saturating_sub(reserve)
    }
}

#[derive(Debug, Default)]
pub struct Ceiling {
    /// The results of the latest readings. One alone may be wrong, because its values are read at different times.
    recent: [Option<u64>; 3],
    pub applied: Option<u64>,
}

impl Ceiling {
    /// Returns the limit to apply, if all recent readings call for a change.
    pub fn update(&mut self, reading: Reading) -> Option<u64> {
        self.recent.rotate_left(1);
        self.recent[2] = Some(reading.ceiling());
        let lowest = self.recent.into_iter().min()??;
        let highest = self.recent.into_iter().max()??;

        let lowered = highest.max(reading.held + HEADROOM_BYTES);
        match self.applied {
            None => Some(lowered),
            Some(applied) if lowered + STEP_BYTES <= applied => Some(lowered),
            Some(applied) => (applied + STEP_BYTES <= lowest).then_some(lowest),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading([capacity, available, threshold, held]: [u64; 4]) -> Reading {
        Reading { capacity: capacity << 20, available: available << 20, threshold: threshold << 20, held: held << 20 }
    }

    #[test]
    fn the_pods_get_what_the_host_leaves() {
        for (case, values, expected) in [
            ("an empty small machine", [1024, 800, 100, 0], 736),
            ("the same with pods", [1024, 300, 100, 500], 736),
            ("a large machine", [16_384, 15_000, 100, 0], 14_925),
            ("a high threshold", [16_384, 15_000, 4096, 0], 13_976),
        ] {
            assert_eq!(reading(values).ceiling() >> 20, expected, "{case}");
        }
    }

    /// Each step has the available and the held MiB. The result has the new limits.
    fn changes(steps: &[(u64, u64)]) -> Vec<u64> {
        let mut ceiling = Ceiling::default();
        let change = |&(available, held): &(u64, u64)| {
            ceiling.applied = Some(ceiling.update(reading([1024, available, 100, held]))?);
            ceiling.applied.map(|bytes| bytes >> 20)
        };
        steps.iter().filter_map(change).collect()
    }

    #[test]
    fn the_limit_follows_the_host_but_not_a_leak() {
        let calm = [(300, 500); 3];
        for (case, later, expected) in [
            ("wrong readings", &[(10, 500), (300, 500), (600, 500), (303, 500)][..], &[736][..]),
            ("the host frees memory", &[(400, 500); 3], &[736, 836]),
            ("the host takes the rest", &[(10, 500); 3], &[736, 532]),
            ("a pod leaks up to the limit", &[(64, 736); 5], &[736]),
        ] {
            assert_eq!(changes(&[&calm[..], later].concat()), expected, "{case}");
        }
    }
}
