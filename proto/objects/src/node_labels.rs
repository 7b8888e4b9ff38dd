//! The labels that a node may set on itself.
//!
//! Source: Kubernetes documentation, "NodeRestriction".

/// The role label of a server's node.
pub const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
/// The label of a server's node whose own disk has the scheduled backups of volumes.
pub const KEEPS_BACKUPS: &str = "skiff.dev/keeps-backups";

/// The label prefix reserved for workload isolation.
const RESTRICTED: &str = "node-restriction.kubernetes.io";

/// Labels that a node may set on itself, in addition to those under the kubelet and node prefixes.
const OWN_LABELS: &[&str] = &[
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "kubernetes.io/arch",
    "beta.kubernetes.io/os",
    "beta.kubernetes.io/arch",
    "beta.kubernetes.io/instance-type",
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
];

fn is_in_domain(namespace: &str, parent: &str) -> bool {
    namespace.strip_suffix(parent).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// Whether a node must not set this label on itself, because it could attract workloads that the node should not run.
pub fn is_restricted(label: &str) -> bool {
    let namespace = label.split_once('/').map_or("", |(namespace, _)| namespace);
    let is_kubernetes_label = is_in_domain(namespace, "kubernetes.io") || is_in_domain(namespace, "k8s.io");
    let is_kubelet_label = OWN_LABELS.contains(&label)
        || is_in_domain(namespace, "kubelet.kubernetes.io")
        || is_in_domain(namespace, "node.kubernetes.io");
    is_in_domain(namespace, RESTRICTED) || is_kubernetes_label && !is_kubelet_label
}
