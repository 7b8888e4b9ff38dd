//! Reads the conditions, taints and addresses of a Node.

use k8s_openapi::api::core::v1::{Node, NodeCondition, NodeSystemInfo, Taint};

pub trait NodeExt {
    fn condition(&self, kind: &str) -> Option<&NodeCondition>;
    /// False also while it is silent, although its Ready condition stays True for some time.
    fn is_ready(&self) -> bool;
    fn is_cordoned(&self) -> bool;
    fn taints(&self) -> &[Taint];
    /// The first address of a type, such as `InternalIP`.
    fn address(&self, kind: &str) -> Option<&str>;
    fn info(&self) -> Option<&NodeSystemInfo>;
}

impl NodeExt for Node {
    fn condition(&self, kind: &str) -> Option<&NodeCondition> {
        self.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == kind)
    }

    fn is_ready(&self) -> bool {
        self.condition("Ready").is_some_and(|condition| condition.status == "True")
            && !skiff_failover::suspicion::is_silent(self)
    }

    fn is_cordoned(&self) -> bool {
        self.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true))
    }

    fn taints(&self) -> &[Taint] {
        self.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default()
    }

    fn address(&self, kind: &str) -> Option<&str> {
        let found = self.status.as_ref()?.addresses.iter().flatten().find(|address| address.type_ == kind)?;
        Some(&found.address)
    }

    fn info(&self) -> Option<&NodeSystemInfo> {
        self.status.as_ref()?.node_info.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::{Pod, PodExt as _, decode};
    use skiff_failover::suspicion::SUSPECTED;
    use skiff_json::json;

    #[test]
    fn a_silent_node_and_its_pods_are_not_ready() {
        for (ready, suspected, expected) in
            [("True", "False", true), ("True", "True", false), ("True", "Unknown", false), ("False", "False", false)]
        {
            let conditions = json!([{"type": "Ready", "status": ready}, {"type": SUSPECTED, "status": suspected}]);
            let object = json!({"status": {"conditions": conditions}});

            assert_eq!(decode::<Node>(&object).is_ready(), expected, "{object}");
            assert_eq!(decode::<Pod>(&object).is_ready(), expected, "{object}");
        }
    }
}
