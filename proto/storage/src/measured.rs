//! What a storage machine measures for the leader's search for a faulty one. Measuring needs no quorum of monitors.

use crate::exclusion::Scope;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// A machine waits this long for each measurement.
pub const TIMEOUT_MS: u64 = 1500;

/// The body of a node's `POST /storage/measure`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MeasureRequest {
    /// What of this machine is to stay out.
    pub excluded: Option<Scope>,
    /// Whether to test the disks with writes, and the paths to `peers`. A healthy cluster does neither.
    pub probe: bool,
    /// The other storage machines, by name.
    pub peers: BTreeMap<String, IpAddr>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Measurement {
    pub address: Option<IpAddr>,
    /// `None` if it does not run.
    pub osd: Option<DaemonMeasurement>,
    pub monitor: Option<DaemonMeasurement>,
    /// The age of the oldest request that the OSD has not completed.
    pub oldest_request_ms: u64,
    /// The longest time for which a volume of this machine is known to have completed no request.
    pub volume_wait_ms: u64,
    /// The peers whose OSD did not respond to the probe.
    pub unreachable: BTreeSet<String>,
    /// The machine's time of day when it received the request, and when it responded. Its monitor's clock counts.
    pub received_ms: i64,
    pub responded_ms: i64,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DaemonMeasurement {
    /// Whether an OSD is up, or a monitor is in the quorum. A daemon that does not respond may be.
    pub is_serving: bool,
    /// How long its response and the probe's write took, or have taken so far.
    pub took_ms: u64,
}
