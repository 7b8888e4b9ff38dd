//! What the leader knows about the storage machines at one moment.

use skiff_storage::exclusion::{Exclusion, Scope};
use skiff_storage::measured::{DaemonMeasurement, Measurement};

#[derive(Clone, Debug, Default)]
pub struct Round {
    /// The leader's monotonic clock.
    pub now_ms: u64,
    /// Whether the machines were asked to test their disks and paths.
    pub was_probed: bool,
    /// Whether all data had three copies when the leader last observed Ceph.
    pub has_all_copies: bool,
    pub machines: Vec<Machine>,
    pub excluded: Option<Exclusion>,
}

#[derive(Clone, Debug)]
pub struct Machine {
    pub node: String,
    /// The UUID of its OSD.
    pub osd: String,
    pub has_monitor: bool,
    /// The number of its pods that have a replicated volume.
    pub pods: usize,
    /// `None` if its agent did not respond.
    pub report: Option<Report>,
}

#[derive(Clone, Debug)]
pub struct Report {
    pub measurement: Measurement,
    pub clock: ClockOffset,
}

/// The bounds of how far a clock is ahead of the leader's.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ClockOffset {
    pub min_ms: i64,
    pub max_ms: i64,
}

impl ClockOffset {
    /// The leader sent the request at `sent_ms` on its own clock, and had the response at `received_ms`.
    pub fn of(measurement: &Measurement, sent_ms: i64, received_ms: i64) -> ClockOffset {
        ClockOffset {
            min_ms: measurement.responded_ms.saturating_sub(received_ms),
            max_ms: measurement.received_ms.saturating_sub(sent_ms),
        }
    }

    /// By how much this clock is certainly ahead of another, or behind it if negative.
    pub(super) fn ahead_of(self, other: ClockOffset) -> i64 {
        let ahead_ms = self.min_ms.saturating_sub(other.max_ms).max(0);
        let behind_ms = other.min_ms.saturating_sub(self.max_ms).max(0);
        ahead_ms.saturating_sub(behind_ms)
    }
}

impl Machine {
    pub(super) fn measurement(&self) -> Option<&Measurement> {
        self.report.as_ref().map(|report| &report.measurement)
    }

    pub(super) fn osd(&self) -> Option<DaemonMeasurement> {
        self.measurement()?.osd
    }

    pub(super) fn monitor(&self) -> Option<DaemonMeasurement> {
        self.measurement()?.monitor
    }

    /// The longest wait in its OSD or in one of its volumes. A request that a broken path or a hung primary holds up
    /// shows only in its volume.
    pub(super) fn wait_ms(&self) -> u64 {
        self.measurement().map_or(0, |measurement| measurement.oldest_request_ms.max(measurement.volume_wait_ms))
    }

    pub(super) fn cannot_reach(&self, peer: &Machine) -> bool {
        self.measurement().is_some_and(|measurement| measurement.unreachable.contains(&peer.node))
    }

    /// Whether it has reported that it provides what an excluded machine would not.
    pub(super) fn provides(&self, scope: Scope) -> bool {
        let has_copy = self.osd().is_some_and(|osd| osd.is_serving);
        (!self.has_monitor || self.monitor().is_some()) && (scope == Scope::Monitor || has_copy)
    }
}

impl Round {
    pub(super) fn others<'r>(&'r self, machine: &'r Machine) -> impl Iterator<Item = &'r Machine> + Clone {
        self.machines.iter().filter(|other| other.node != machine.node)
    }

    /// Whether a machine sends no report, and no other one reaches it. Ceph carries on without such a machine.
    pub(super) fn is_lost(&self, machine: &Machine) -> bool {
        let mut reporting = self.others(machine).filter(|other| other.report.is_some());
        machine.report.is_none() && reporting.all(|other| other.cannot_reach(machine))
    }

    pub(super) fn oldest_request_ms(&self) -> u64 {
        let measurements = self.machines.iter().filter_map(Machine::measurement);
        measurements.map(|measurement| measurement.oldest_request_ms).max().unwrap_or(0)
    }
}
