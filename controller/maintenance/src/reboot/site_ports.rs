//! Compares the ports at which a machine serves sites before and after its reboot.
//!
//! The list of problems cannot do this in time: it leaves out a machine whose absence is planned.

use crate::observations::SitePort;
use serde::{Deserialize, Serialize};
use skiff_health::probe::Outcome;
use std::collections::BTreeSet;

/// The ports that worked before the reboot. The others hold up nothing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct ServedPorts {
    /// The machine's firewall admitted connections.
    admitted: BTreeSet<u16>,
    /// Another node could connect.
    reached: BTreeSet<u16>,
}

#[derive(Debug, PartialEq)]
pub(super) enum Comparison {
    Served,
    /// No node could repeat a probe that passed before.
    Untested,
    Closed(String),
}

impl ServedPorts {
    pub fn of(ports: &[SitePort]) -> ServedPorts {
        let admitted = ports.iter().filter(|port| !port.is_blocked);
        let reached = admitted.clone().filter(|port| port.outcome == Outcome::Passed);

        ServedPorts {
            admitted: admitted.map(|port| port.number).collect(),
            reached: reached.map(|port| port.number).collect(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.admitted.is_empty()
    }

    /// A port whose sites were deleted meanwhile is not among `ports`.
    pub fn compare(&self, ports: &[SitePort]) -> Comparison {
        let mut comparison = Comparison::Served;

        for SitePort { number, is_blocked, outcome } in ports {
            if *is_blocked && self.admitted.contains(number) {
                return Comparison::Closed(format!("its firewall closes port {number}, at which it served sites"));
            }

            match outcome {
                _ if !self.reached.contains(number) => {}
                Outcome::Passed => {}
                Outcome::Untested => comparison = Comparison::Untested,
                Outcome::Failed(error) => {
                    return Comparison::Closed(format!(
                        "other nodes no longer reach its sites at port {number}: {error}"
                    ));
                }
            }
        }
        comparison
    }
}
