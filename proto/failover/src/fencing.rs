//! Fencing protocol: the annotations and timeouts that move a pod off a lost node without it ever running twice
//! (`docs/reference/failover.md`).
//!
//! 1. The leader sets [`LEASE`] on a pod that has opted in and could run elsewhere.
//! 2. The agent arms a lease in the pod's helper and echoes the annotation's value in the condition [`LEASED`].
//! 3. The pod runs for [`LEASE_MS`] after each heartbeat that the leader confirms. Then the helper freezes or kills it,
//!    even if the agent is dead.
//! 4. The leader moves the pod only while annotation and condition agree, and no sooner than [`LAPSED_MS`] after the
//!    last heartbeat.

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use std::collections::BTreeSet;

skiff_types::message_error! {
    /// A failover policy that is not known.
    InvalidFailover
}

/// The annotation by which a pod or a namespace chooses its [`Failover`].
pub const FAILOVER: &str = "skiff.dev/failover";
/// The value of [`FAILOVER`] by which a replica with a writable `hostPath` accepts a spare.
pub const SPARE: &str = "spare";
/// The annotation of a silent Node, which gets no new lease. Only the leader may remove it. COMPAT(0.2): those servers
/// would drop a condition with the node's next report.
pub const LEASE_WITHHELD: &str = "skiff.dev/lease-withheld";
/// The value of [`LEASE_WITHHELD`] once replicated storage no longer extends the node's leases either.
pub const REVOKED: &str = "revoked";

/// The annotation of a pod that must run under a lease. Each request has a new value, so that a stale condition
/// confirms no later one.
pub const LEASE: &str = "skiff.dev/lease";
/// The condition of a pod whose lease is armed. Its message is the value of [`LEASE`].
pub const LEASED: &str = "skiff.dev/Leased";
/// The annotation of a replacement pod: the UID of the pod that it replaces.
pub const SPARE_FOR: &str = "skiff.dev/spare-for";
/// The annotation of a Node whose agent arms a lease on request.
pub const LEASES: &str = "skiff.dev/leases";
/// COMPAT(0.1): the Node annotation of those agents, which lease every StatefulSet pod and every pod with a
/// single-writer volume.
pub const FENCES: &str = "skiff.dev/fences";

/// The failover policy for a pod that must not run twice.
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

/// Lease duration in milliseconds, from the sending of an acknowledged heartbeat.
pub const LEASE_MS: u64 = 5000;
/// Milliseconds without a heartbeat after which fenced pods are certain to have stopped: the lease, plus margin for the
/// kill and clock drift.
pub const LAPSED_MS: u64 = LEASE_MS + 500;

/// The taint of an unreachable node.
///
/// Source: Kubernetes documentation, "Well-Known Labels, Annotations and Taints".
pub const UNREACHABLE: &str = "node.kubernetes.io/unreachable";

/// Whether a Node is marked to get no new lease. Its fenced pods are moved only while it is.
pub fn is_lease_withheld(node: &Node) -> bool {
    annotation(node, LEASE_WITHHELD).is_some() || is_unreachable(node)
}

/// Whether a Node is marked as [`REVOKED`]. Its pods with replicated volumes are moved only while it is.
pub fn is_lease_revoked(node: &Node) -> bool {
    annotation(node, LEASE_WITHHELD) == Some(REVOKED)
}

/// Whether a Node is tainted as unreachable.
pub fn is_unreachable(node: &Node) -> bool {
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_ref());
    taints.into_iter().flatten().any(|taint| taint.key == UNREACHABLE)
}

/// Whether this controller's pods have a stable identity and must never run twice.
pub fn runs_once(controller: &str) -> bool {
    controller == "StatefulSet"
}

/// Whether a volume has a single writer and is reachable from another node. A `hostPath` is per node, so it counts only
/// with `ReadWriteOncePod`.
///
/// Source of the fields: Kubernetes API reference, "PersistentVolume", `accessModes`.
pub fn has_one_writer(volume: &PersistentVolume) -> bool {
    let Some(spec) = &volume.spec else { return false };
    let modes = spec.access_modes.as_deref().unwrap_or_default();
    let has_only = |allowed: &[&str]| !modes.is_empty() && modes.iter().all(|mode| allowed.contains(&mode.as_str()));
    let is_single_writer =
        has_only(&["ReadWriteOncePod"]) || spec.host_path.is_none() && has_only(&["ReadWriteOnce", "ReadWriteOncePod"]);
    // CSI uses the most permissive mode, so a volume that also allows many readers still has one writer.
    let is_csi_single_writer =
        spec.csi.is_some() && has_only(&["ReadWriteOnce", "ReadOnlyMany"]) && !has_only(&["ReadOnlyMany"]);
    (is_single_writer || is_csi_single_writer) && only_node(volume).is_none()
}

/// The only node that can reach a volume, or `None` if there are several.
///
/// Source of the fields: Kubernetes API reference, "PersistentVolume", `nodeAffinity`.
pub fn only_node(volume: &PersistentVolume) -> Option<&str> {
    let required = volume.spec.as_ref()?.node_affinity.as_ref()?.required.as_ref()?;

    let mut nodes = BTreeSet::new();
    for term in &required.node_selector_terms {
        let expressions = term.match_expressions.iter().chain(&term.match_fields).flatten();
        let names =
            expressions.filter(|expression| ["kubernetes.io/hostname", "metadata.name"].contains(&&*expression.key));
        let node = names.filter(|expression| expression.operator == "In").find_map(|expression| {
            match expression.values.as_deref() {
                Some([name]) => Some(name.as_str()),
                _ => None,
            }
        });
        nodes.insert(node?);
    }

    if nodes.len() == 1 { nodes.pop_first() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::{Value, json};

    #[test]
    fn detects_single_writer_volumes() {
        let check = |modes: &[&str], source: &str, expected: bool| {
            let volume = json!({"spec": {"accessModes": modes, source: {}}});
            assert_eq!(has_one_writer(&skiff_json::from_value(volume).unwrap()), expected, "{modes:?} {source}");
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
    fn detects_single_node_volumes() {
        let check = |terms: Value, expected: Option<&str>| {
            let volume = json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": terms}}}});
            assert_eq!(only_node(&skiff_json::from_value(volume).unwrap()), expected, "{terms}");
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
