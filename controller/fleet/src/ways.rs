//! What nodes learn of each other for the sake of the ways between them. They are not told each other's conditions, and may not read them: one that gets no answers asks.

use k8s_openapi::api::core::v1::Node;
use skiff_types::keys::{NETWORK_CONDITION, PEERS_REACHABLE};

/// Every node is told it: one that is longer is none.
pub(crate) const WIREGUARD_KEY_BYTES: usize = 128;
/// Whether a node's silence says something about who asked it.
pub(crate) fn is_witness(node: &Node) -> bool {
    let all = || node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    all().any(|one| one.type_ == "Ready" && one.status == "True")
        && all().any(|one| one.type_ == NETWORK_CONDITION && one.reason.as_deref() == Some(PEERS_REACHABLE))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_node_that_is_lost_or_reaches_nobody_is_no_witness() {
        let check = |ready: &str, reason: &str, expect: bool| {
            let conditions = json!([{"type": "Ready", "status": ready}, {"type": NETWORK_CONDITION, "status": "False", "reason": reason}]);
            assert_eq!(
                is_witness(&serde_json::from_value(json!({"status": {"conditions": conditions}})).unwrap()),
                expect
            );
        };
        check("True", PEERS_REACHABLE, true);
        check("Unknown", PEERS_REACHABLE, false);
        check("True", "Undecided", false);
    }
}
