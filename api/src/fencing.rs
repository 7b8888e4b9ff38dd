//! Pods that must never run twice, and the times that keep them from it.
//!
//! A node may go on with such a pod for [`LEASE_MS`] after it sent a heartbeat that the leading server has answered. Then the pod is killed on its node, whether or not the agent
//! lives. Nobody starts it elsewhere before [`LAPSED_MS`] after the last heartbeat that came.

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use std::collections::BTreeSet;

/// The annotation of a Node whose agent keeps to this.
pub const FENCES: &str = "skiff.dev/fences";
/// How long an answered heartbeat is good for, milliseconds from its sending.
pub const LEASE_MS: u64 = 5000;
/// After this much silence, milliseconds, a node has ended what must not run twice: its lease, and time to kill and for clocks that differ.
pub const LAPSED_MS: u64 = LEASE_MS + 500;

/// The taint of a node that nobody hears.
///
/// Source: Kubernetes documentation, "Well-Known Labels, Annotations and Taints".
pub const UNREACHABLE: &str = "node.kubernetes.io/unreachable";

/// Whether a Node shows that nobody hears it. Its pods are moved only while it does, and it gets no new lease before that has gone.
pub fn is_marked(node: &Node) -> bool {
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_ref());
    taints.into_iter().flatten().any(|taint| taint.key == UNREACHABLE)
}

/// Whether pods of this kind of controller must never run twice: each has a name, and often data, of its own.
pub fn runs_once(controller: &str) -> bool {
    controller == "StatefulSet"
}

/// Whether one pod at a time may write to a volume, and another node could reach it. (Of `hostPath`, each node has its own: that is one volume only where it is
/// said to be for one pod alone.)
///
/// Source of the fields: Kubernetes API reference, "PersistentVolume", `accessModes`.
pub fn has_one_writer(volume: &PersistentVolume) -> bool {
    let Some(spec) = &volume.spec else { return false };
    let modes = spec.access_modes.as_deref().unwrap_or_default();
    let only = |allowed: &[&str]| !modes.is_empty() && modes.iter().all(|mode| allowed.contains(&mode.as_str()));
    let is_for_one =
        only(&["ReadWriteOncePod"]) || spec.host_path.is_none() && only(&["ReadWriteOnce", "ReadWriteOncePod"]);
    // A driver is asked for the widest mode: one that may also be read by many is still written by one.
    let is_driven = spec.csi.is_some() && only(&["ReadWriteOnce", "ReadOnlyMany"]) && !only(&["ReadOnlyMany"]);
    (is_for_one || is_driven) && only_node(volume).is_none()
}

/// The one node from which a volume is reached; None where there are several.
///
/// Source of the fields: Kubernetes API reference, "PersistentVolume", `nodeAffinity`.
pub fn only_node(volume: &PersistentVolume) -> Option<&str> {
    let required = volume.spec.as_ref()?.node_affinity.as_ref()?.required.as_ref()?;
    let mut nodes = BTreeSet::new();
    for term in &required.node_selector_terms {
        let expressions = term.match_expressions.iter().chain(&term.match_fields).flatten();
        let names = expressions.filter(|e| ["kubernetes.io/hostname", "metadata.name"].contains(&&*e.key));
        let one = names.filter(|e| e.operator == "In").find_map(|e| match e.values.as_deref() {
            Some([name]) => Some(name.as_str()),
            _ => None,
        });
        nodes.insert(one?);
    }
    if nodes.len() == 1 { nodes.pop_first() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn a_volume_that_one_pod_writes() {
        let check = |modes: &[&str], source: &str, expect: bool| {
            let volume = json!({"spec": {"accessModes": modes, source: {}}});
            assert_eq!(has_one_writer(&serde_json::from_value(volume).unwrap()), expect, "{modes:?} {source}");
        };
        check(&["ReadWriteOnce"], "csi", true);
        check(&["ReadWriteOnce", "ReadWriteMany"], "csi", false);
        check(&["ReadWriteOnce"], "hostPath", false);
        check(&["ReadWriteOncePod"], "hostPath", true);
        check(&["ReadWriteOnce", "ReadOnlyMany"], "csi", true);
        check(&["ReadOnlyMany"], "csi", false);
        check(&[], "csi", false);
    }

    #[test]
    fn a_volume_that_one_node_has() {
        let check = |terms: Value, expect: Option<&str>| {
            let volume = json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": terms}}}});
            assert_eq!(only_node(&serde_json::from_value(volume).unwrap()), expect, "{terms}");
        };
        let host = |names: Value| json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": names}]});
        let name = |name: &str| json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [name]}]});
        let zone =
            json!({"matchExpressions": [{"key": "topology.kubernetes.io/zone", "operator": "In", "values": ["z"]}]});
        check(json!([]), None);
        check(json!([host(json!(["a"]))]), Some("a"));
        check(json!([name("a")]), Some("a"));
        check(json!([host(json!(["a", "b"]))]), None);
        check(json!([host(json!(["a"])), name("b")]), None);
        check(json!([host(json!(["a"])), name("a")]), Some("a"));
        check(json!([zone]), None);
        assert_eq!(only_node(&PersistentVolume::default()), None);
    }
}
