//! The state of a file system: its space, and whether it completes writes.

use crate::forecast::Forecast;
use crate::usage::DiskConsumer;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::time::Duration;

/// A disk that completes nothing for this long has stalled.
pub(crate) const STALL: Duration = Duration::from_secs(8);
const SLOW_WRITE: Duration = Duration::from_millis(900);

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
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consumer: Option<DiskConsumer>,
}

impl DiskHealth {
    /// Adds what a program has seen of its own synced writes: how long the current one has taken, and the last few.
    pub fn with_writes(self, pending: Duration, recent: Duration) -> DiskHealth {
        let stalled = (pending >= STALL).then_some(DiskFault::Stalled);
        let slow = (recent >= SLOW_WRITE).then_some(DiskFault::Slow);
        DiskHealth { fault: stalled.or(self.fault).or(slow), ..self }
    }
}
