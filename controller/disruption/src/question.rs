//! The disruption whose cost is wanted, with the facts that the view lacks.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use skiff_base::quorum::Voter;
use skiff_storage::status::Status;
use skiff_view::{Key, Pod};

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Disruption {
    /// Every pod leaves the node, and the machine keeps running.
    Drain,
    /// Every pod leaves the node, and then the machine leaves the cluster.
    Removal,
    /// The pods that can move do so, and the others wait for the machine.
    Reboot,
    /// The machine fails without warning.
    Loss,
    /// A pod moves to a better node, if that loses nothing.
    Rebalance,
    /// A pod stops, and starts where its volume has gone.
    VolumeMove,
}

#[derive(Clone, Copy)]
pub struct Question<'a> {
    pub disruption: Disruption,
    pub node: &'a str,
    /// The only pod that is disrupted. With `None`, all pods of the node are.
    pub pod: Option<&'a Key>,
    /// The node's `local-path` volumes move to other nodes first.
    pub moves_volumes: bool,
    /// Empty if the quorum is of no interest.
    pub voters: &'a [Voter],
    /// The status of replicated storage, if it is enabled.
    pub storage: Option<&'a Status>,
    /// Why replicated storage cannot spare the machine now, if the caller has queried it.
    pub storage_objection: Option<&'a str>,
    pub now: Timestamp,
}

impl Question<'_> {
    /// The question about one pod.
    pub fn about(disruption: Disruption, pod: &Pod, now: Timestamp) -> Question<'_> {
        Question {
            pod: Some(&pod.identity.key),
            ..Question::new(disruption, pod.node.as_deref().unwrap_or_default(), now)
        }
    }

    pub fn new(disruption: Disruption, node: &str, now: Timestamp) -> Question<'_> {
        Question {
            disruption,
            node,
            pod: None,
            moves_volumes: false,
            voters: &[],
            storage: None,
            storage_objection: None,
            now,
        }
    }
}
