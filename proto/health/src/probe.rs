//! Connections that a node makes for a server, to find out whether an address of the cluster works from elsewhere.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

pub const PROBES_MAX: usize = 32;
pub const TIMEOUT: Duration = Duration::from_secs(2);
/// The error of a handshake that no client could complete.
pub const NO_CERTIFICATE: &str = "the proxy has no usable certificate and key";
/// Fewer failures in a row are routine while a machine restarts or an address moves.
const FAILURES_MIN: u32 = 3;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Probe {
    pub address: SocketAddr,
    /// The machine that has the address. `None` for an address of the load balancer pool.
    pub machine: Option<String>,
    /// If set, the probe tests only the TLS handshake for this name, which the machine can also do itself.
    pub server_name: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Outcome {
    Passed,
    Failed(String),
    /// This node cannot tell.
    Untested,
}

/// The outcomes of one probe so far.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Record {
    pub has_passed: bool,
    pub failures_in_a_row: u32,
    last_error: String,
}

pub type Records = BTreeMap<Probe, Record>;

impl Record {
    pub fn add(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Passed => *self = Record { has_passed: true, ..Record::default() },
            Outcome::Failed(error) => {
                self.failures_in_a_row = self.failures_in_a_row.saturating_add(1);
                self.last_error = error;
            }
            Outcome::Untested => {}
        }
    }

    /// The error, once it has lasted. Only a success ends it.
    pub fn failure(&self) -> Option<&str> {
        (self.failures_in_a_row >= FAILURES_MIN).then_some(self.last_error.as_str())
    }
}
