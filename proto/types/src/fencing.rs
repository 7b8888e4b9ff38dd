//! Fencing: the annotations and times by which a pod leaves a lost node without ever running twice (`docs/failover.md`).
//!
//! 1. The leader sets [`LEASE`] on a pod that has opted in and could run elsewhere.
//! 2. The agent arms a lease in the pod's helper and echoes the annotation's value in the condition [`LEASED`].
//! 3. The pod runs for [`LEASE_MS`] after each heartbeat that the leader confirms. Then the helper freezes or kills it, whether or not the agent lives.
//! 4. The leader moves the pod only while annotation and condition agree, and no sooner than [`LAPSED_MS`] after the last heartbeat.

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use std::collections::BTreeSet;

crate::message_error! {
    /// A failover policy that is not known.
    InvalidFailover
}

/// The annotation by which a pod or a namespace chooses its [`Failover`].
pub const FAILOVER: &str = "skiff.dev/failover";
/// The annotation of a pod that must run under a lease. Each request has a new value, so that a stale condition confirms no later one.
pub const LEASE: &str = "skiff.dev/lease";
/// The condition of a pod whose lease is armed. Its message is the value of [`LEASE`].
pub const LEASED: &str = "skiff.dev/Leased";
/// The annotation of a spare replica: the uid of the pod that it stands in for.
pub const SPARE_FOR: &str = "skiff.dev/spare-for";
/// The annotation of a Node whose agent arms a lease on request.
pub const LEASES: &str = "skiff.dev/leases";
/// The annotation of a Node whose agent, from before 0.2.0, leases every StatefulSet pod and every pod with a single-writer volume.
pub const FENCES: &str = "skiff.dev/fences";

/// What happens to a pod that must not run twice when its node is lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Failover {
    /// It stays on its node, as in Kubernetes.
    #[default]
    Wait,
    /// It runs under a lease and moves when that has expired.
    Fence,
}

impl std::str::FromStr for Failover {
    type Err = InvalidFailover;

    fn from_str(text: &str) -> Result<Failover, InvalidFailover> {
        match text {
            "wait" => Ok(Failover::Wait),
            "fence" => Ok(Failover::Fence),
            _ => Err(format!("{text:?} is not a failover policy; use \"fence\" or \"wait\"").into()),
        }
    }
}

/// The value of one of a Node's annotations.
pub fn annotation<'a>(node: &'a Node, name: &str) -> Option<&'a str> {
    node.metadata.annotations.as_ref()?.get(name).map(String::as_str)
}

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
