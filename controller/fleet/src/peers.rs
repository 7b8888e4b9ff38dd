//! Shared definitions for node-to-node connectivity probes. Nodes cannot read each other's conditions, so a node whose
//! probes fail queries the server about its peers.

use k8s_openapi::api::core::v1::Node;
use skiff_types::keys::{NETWORK_CONDITION, PEERS_REACHABLE};

/// Maximum key length. Keys are sent to every node, so longer values are ignored.
pub(crate) const WIREGUARD_KEY_BYTES: usize = 128;
/// Whether a node is healthy, so that failing to reach it points to a problem on the prober.
pub(crate) fn is_witness(node: &Node) -> bool {
    let conditions = || node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let is_ready = conditions().any(|condition| condition.type_ == "Ready" && condition.status == "True");
    let reaches_peers = conditions()
        .any(|condition| condition.type_ == NETWORK_CONDITION && condition.reason.as_deref() == Some(PEERS_REACHABLE));

    is_ready && reaches_peers && !skiff_failover::suspicion::is_silent(node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn unhealthy_node_is_not_a_witness() {
        for (ready, reason, expected) in
            [("True", PEERS_REACHABLE, true), ("Unknown", PEERS_REACHABLE, false), ("True", "Undecided", false)]
        {
            let conditions = json!([{"type": "Ready", "status": ready}, {"type": NETWORK_CONDITION, "status": "False", "reason": reason}]);
            assert_eq!(
                is_witness(&skiff_json::from_value(json!({"status": {"conditions": conditions}})).unwrap()),
                expected
            );
        }
    }
}
