//! Node admission: whether a new pod fits beside the pods that this node already runs.
//!
//! The scheduler checks the same, but a pod with `nodeName` bypasses it. Reasons and messages are the kubelet's.

use crate::desired::DesiredState;
use crate::life::restart::is_sidecar;
use crate::objects::Key;
use crate::outcome::PodOutcome;
use crate::spec::critical::is_critical;
use crate::spec::resources::{NodeCapacity, amount, pod_requests};
use crate::spec::translate::identity;
use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::{Mutex, MutexGuard};
use skiff_objects::requirement::NodeTerm;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The resources whose allocatable amounts the agent knows locally, in check order.
const BUILTIN_RESOURCES: [&str; 4] = ["pods", "cpu", "memory", "ephemeral-storage"];

/// A pod's resource requests and host ports.
#[derive(Debug, Clone, Default)]
pub struct Footprint {
    key: Key,
    /// Millicores for `cpu`, plain units otherwise.
    requests: BTreeMap<String, i64>,
    /// Host IPs by port and protocol. An empty IP means all addresses.
    ports: BTreeMap<(i32, String), BTreeSet<String>>,
}

impl Footprint {
    pub fn of(pod: &Pod) -> Footprint {
        let id = identity(pod);
        let list = pod_requests(pod);
        let amounts = list.keys().filter_map(|name| Some((name.clone(), amount(Some(&list), name)?)));
        let mut footprint =
            Footprint { key: (id.namespace, id.name), requests: amounts.collect(), ..Footprint::default() };
        footprint.requests.insert("pods".into(), 1);

        // A ResourceClaim provides these.
        let claimed = pod.status.as_ref().and_then(|status| status.extended_resource_claim_status.as_ref());
        for mapping in claimed.iter().flat_map(|claimed| &claimed.request_mappings) {
            footprint.requests.remove(&mapping.resource_name);
        }

        let long_running = pod.spec.iter().flat_map(|spec| {
            let sidecars = spec.init_containers.iter().flatten().filter(|container| is_sidecar(container));
            spec.containers.iter().chain(sidecars)
        });
        for port in long_running.flat_map(|container| container.ports.iter().flatten()) {
            let Some(number @ 1..) = port.host_port else { continue };
            let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".into());
            let ip = port.host_ip.clone().filter(|ip| ip != "0.0.0.0").unwrap_or_default();
            footprint.ports.entry((number, protocol)).or_default().insert(ip);
        }

        footprint
    }

    fn shares_a_port(&self, other: &Footprint) -> bool {
        let shared_ports = self.ports.iter().filter_map(|(port, own_ips)| Some((own_ips, other.ports.get(port)?)));
        shared_ports.into_iter().any(|(own_ips, other_ips)| {
            own_ips.contains("") || other_ips.contains("") || !own_ips.is_disjoint(other_ips)
        })
    }
}

/// The node's allocatable resources and labels.
pub struct NodeAllocatable<'a> {
    pub capacity: NodeCapacity,
    pub max_pods: u32,
    /// The Node object, for labels and other resources. Without it, those checks are skipped.
    pub node: Option<&'a Node>,
}

impl NodeAllocatable<'_> {
    /// None for a resource that the node does not list, such as a cluster-level one.
    fn allocatable(&self, name: &str) -> Option<i64> {
        match name {
            "pods" => Some(self.max_pods.into()),
            "cpu" => Some(self.capacity.cpu_millis),
            // Zero means an eviction threshold above the capacity, which node pressure handles.
            "memory" => Some(self.capacity.memory_bytes).filter(|bytes| *bytes > 0),
            "ephemeral-storage" => Some(self.capacity.ephemeral_storage_bytes).filter(|bytes| *bytes > 0),
            _ => amount(self.node?.status.as_ref()?.allocatable.as_ref(), name),
        }
    }
}

/// Whether the check of this pod depends on the Node object.
pub fn needs_node(pod: &Pod, footprint: &Footprint) -> bool {
    let has_selector = pod.spec.iter().any(|spec| spec.node_selector.iter().any(|labels| !labels.is_empty()));
    has_selector
        || required_terms(pod).is_some()
        || footprint.requests.keys().any(|name| !BUILTIN_RESOURCES.contains(&name.as_str()))
}

fn required_terms(pod: &Pod) -> Option<impl Iterator<Item = NodeTerm>> {
    let affinity = pod.spec.as_ref()?.affinity.as_ref()?.node_affinity.as_ref()?;
    Some(
        affinity
            .required_during_scheduling_ignored_during_execution
            .as_ref()?
            .node_selector_terms
            .iter()
            .map(NodeTerm::of),
    )
}

fn matches(pod: &Pod, node: &Node) -> bool {
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let labels = node.metadata.labels.clone().unwrap_or_default();
    let mut selector = pod.spec.iter().flat_map(|spec| spec.node_selector.iter().flatten());
    selector.all(|(key, value)| labels.get(key) == Some(value))
        && required_terms(pod).is_none_or(|mut terms| terms.any(|term| term.matches(name, &labels)))
}

/// The rejection for a pod that does not fit, or `None` if it fits.
fn rejection(
    pod: &Pod,
    footprint: &Footprint,
    others: &[&Footprint],
    node_allocatable: &NodeAllocatable<'_>,
) -> Option<PodOutcome> {
    let reject = |reason: &str, detail: &str| {
        Some(PodOutcome { failed: true, reason: reason.into(), message: format!("Pod was rejected: {detail}") })
    };

    if pod.metadata.labels.as_ref().and_then(|labels| labels.get("kubernetes.io/os")).is_some_and(|os| os != "linux") {
        let detail = "Failed to admit pod as the `kubernetes.io/os` label doesn't match node label";
        return reject("PodOSSelectorNodeLabelDoesNotMatch", detail);
    }

    let names = BUILTIN_RESOURCES
        .into_iter()
        .chain(footprint.requests.keys().map(String::as_str).filter(|name| !BUILTIN_RESOURCES.contains(name)));
    // A kubelet evicts others for a critical pod. Here it overcommits the node, and node-pressure eviction handles a
    // real shortage.
    for name in names.filter(|_| !is_critical(pod)) {
        let (Some(requested @ 1..), Some(capacity)) =
            (footprint.requests.get(name).copied(), node_allocatable.allocatable(name))
        else {
            continue;
        };
        let used = others.iter().filter_map(|other| other.requests.get(name).copied()).fold(0, i64::saturating_add);
        if requested.saturating_add(used) > capacity {
            let detail = format!(
                "Node didn't have enough resource: {name}, requested: {requested}, used: {used}, capacity: {capacity}"
            );
            return reject(&format!("OutOf{name}"), &detail);
        }
    }

    if node_allocatable.node.is_some_and(|node| !matches(pod, node)) {
        return reject(
            "NodeAffinity",
            "Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector",
        );
    }
    if others.iter().any(|other| footprint.shares_a_port(other)) {
        return reject(
            "NodePorts",
            "Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports",
        );
    }
    None
}

/// The admitted pods that have not terminated, by UID.
pub type Occupancy = Arc<Mutex<BTreeMap<String, Footprint>>>;

/// One pod's entry in the [`Occupancy`]. Dropping it removes the entry.
pub struct Occupant {
    occupancy: Occupancy,
    uid: String,
}

impl Occupant {
    pub fn new(occupancy: Occupancy, uid: String) -> Occupant {
        Occupant { occupancy, uid }
    }

    fn footprints(&self) -> MutexGuard<'_, BTreeMap<String, Footprint>> {
        self.occupancy.lock()
    }

    /// Registers the pod if it fits, or returns the rejection.
    pub fn admit(
        &self,
        pod: &Pod,
        node_allocatable: &NodeAllocatable<'_>,
        desired: &DesiredState,
    ) -> Option<PodOutcome> {
        let footprint = Footprint::of(pod);
        let mut footprints = self.footprints();

        // The scheduler no longer counts a pod whose object is gone or terminal, though its containers may still be
        // stopping.
        let is_counted = |uid: &str, other: &Footprint| {
            let listed = desired.pods.get(&other.key).filter(|listed| listed.metadata.uid.as_deref() == Some(uid));
            let phase = listed.map(|listed| listed.status.as_ref().and_then(|status| status.phase.as_deref()));
            phase.map_or(!desired.synced, |phase| !matches!(phase, Some("Succeeded" | "Failed")))
        };
        let others = footprints.iter().filter(|(uid, other)| **uid != self.uid && is_counted(uid, other));

        let outcome = rejection(pod, &footprint, &others.map(|(_, other)| other).collect::<Vec<_>>(), node_allocatable);
        if outcome.is_none() {
            footprints.insert(self.uid.clone(), footprint);
        }
        outcome
    }

    /// Registers a pod that was admitted earlier, or records its resize.
    pub fn set(&self, footprint: Footprint) {
        self.footprints().insert(self.uid.clone(), footprint);
    }

    pub fn release(&self) {
        self.footprints().remove(&self.uid);
    }
}

impl Drop for Occupant {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::{Value, json};

    /// The reason for which a pod with this spec is rejected beside one with 1 CPU, 1 GPU and two host ports.
    fn reason(spec: Value) -> String {
        let pod = |spec: Value| -> Pod { skiff_json::from_value(json!({ "spec": spec })).unwrap() };
        let ports = json!([{"hostPort": 80}, {"hostPort": 53, "hostIP": "192.0.2.1", "protocol": "UDP"}]);
        let other = pod(
            json!({"containers": [{"ports": ports, "resources": {"requests": {"cpu": "1", "a.example/gpu": "1"}}}]}),
        );
        let node = json!({"metadata": {"name": "n", "labels": {"disk": "ssd"}}, "status": {"allocatable": {"a.example/gpu": "2"}}});
        let node = skiff_json::from_value(node).unwrap();
        let capacity = NodeCapacity { cpu_millis: 2000, memory_bytes: 1000, ephemeral_storage_bytes: 1000 };
        let pod = pod(spec);
        let offer = NodeAllocatable { capacity, max_pods: 2, node: Some(&node) };

        rejection(&pod, &Footprint::of(&pod), &[&Footprint::of(&other)], &offer)
            .map(|outcome| outcome.reason)
            .unwrap_or_default()
    }

    #[test]
    fn requests_must_fit_beside_the_other_pods() {
        let requests = |name: &str, amount: &str| json!({"containers": [{"resources": {"requests": {name: amount}}}]});

        for (name, fits, too_much) in [
            ("cpu", "1", "1001m"),
            ("memory", "1k", "1001"),
            ("ephemeral-storage", "1k", "1Ki"),
            ("a.example/gpu", "1", "2"),
        ] {
            assert_eq!(reason(requests(name, fits)), "");
            assert_eq!(reason(requests(name, too_much)), format!("OutOf{name}"));
        }

        assert_eq!(reason(requests("a.example/unlisted", "9")), "");
        assert_eq!(reason(json!({"resources": {"requests": {"cpu": "1"}}, "overhead": {"cpu": "1m"}})), "OutOfcpu");
        assert_eq!(reason(json!({"resources": {"requests": {"cpu": "9"}}, "priority": 2_000_000_000})), "");
    }

    #[test]
    fn host_ports_conflict_by_protocol_and_address() {
        for (port, expected) in [
            (json!({"hostPort": 80, "hostIP": "192.0.2.2"}), "NodePorts"),
            (json!({"hostPort": 80, "protocol": "UDP"}), ""),
            (json!({"hostPort": 53, "protocol": "UDP", "hostIP": "0.0.0.0"}), "NodePorts"),
            (json!({"hostPort": 53, "protocol": "UDP", "hostIP": "192.0.2.1"}), "NodePorts"),
            (json!({"hostPort": 53, "protocol": "UDP", "hostIP": "192.0.2.2"}), ""),
            (json!({"containerPort": 80}), ""),
        ] {
            assert_eq!(reason(json!({"containers": [{"ports": [port]}]})), expected, "{port}");
        }
    }

    #[test]
    fn selector_and_affinity_must_match_the_node() {
        assert_eq!(reason(json!({"nodeSelector": {"disk": "ssd"}})), "");
        assert_eq!(reason(json!({"nodeSelector": {"disk": "hdd"}})), "NodeAffinity");

        for (name, expected) in [("n", ""), ("other", "NodeAffinity")] {
            let terms = json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [name]}]}]);
            let required = json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}});
            assert_eq!(reason(json!({"affinity": {"nodeAffinity": required}})), expected);
        }
    }
}
