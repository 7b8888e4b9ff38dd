//! Converts API pods and nodes into the scheduler's own types. The rest of the crate does not use the API types.

use crate::amounts::Amounts;
use crate::class::{PodClass, Strategy};
use crate::images::Images;
use k8s_openapi::api::core::v1::{Node, Taint};
use skiff_failover::{fencing, suspicion};
use skiff_objects::requirement::Labels;
use skiff_objects::taints::{ADMITS_UNDER_PRESSURE, lacking_resource};
use skiff_view::claims::is_excluded_from_storage;
use skiff_view::{Pod, View};
use std::collections::BTreeMap;

/// A pod's placement according to the view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Placement {
    /// Pending for this scheduler.
    Waiting,
    /// Bound. An `ending` (terminating) pod still uses resources but no longer counts for spreading.
    On { node: String, ending: bool },
}

/// The scheduler's data about a pod.
#[derive(Clone, Debug)]
pub struct PodFacts {
    pub uid: String,
    /// Unix seconds. Older pods are scheduled first.
    pub created_s: i64,
    pub placement: Placement,
    pub class: PodClass,
}

impl PodFacts {
    /// None for a pod that is neither pending here nor using a node: finished, gated, deleted before binding, or
    /// pending for another scheduler.
    pub fn of(pod: &Pod, view: &View) -> Option<PodFacts> {
        Some(PodFacts {
            placement: placement(pod)?,
            uid: pod.identity.uid.clone(),
            created_s: pod.created.map_or(i64::MIN, |time| time.as_second()),
            class: PodClass::of(pod, view),
        })
    }
}

fn placement(pod: &Pod) -> Option<Placement> {
    let is_terminating = pod.is_deleting();
    if let Some(node) = &pod.node {
        return (!pod.is_finished()).then(|| Placement::On { node: node.to_string(), ending: is_terminating });
    }
    let is_gated = !pod.spec.scheduling_gates.is_empty();
    let is_waiting = Strategy::of(&pod.spec).is_some() && !is_gated && !is_terminating && &*pod.phase == "Pending";
    is_waiting.then_some(Placement::Waiting)
}

/// The scheduler's data about a node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeFacts {
    pub labels: Labels,
    pub taints: Vec<Taint>,
    /// The pressure taints of a node that admits pods in spite of them. For such pods, they are soft.
    pub shortages: Vec<Taint>,
    pub cordoned: bool,
    pub allocatable: Amounts,
    pub pods_max: i64,
    pub images: Images,
    /// Its CSI drivers and their volume limits.
    pub drivers: BTreeMap<String, u64>,
    /// The node is lost or faulty, so replicated volumes are taken from it.
    pub is_without_storage: bool,
}

impl NodeFacts {
    /// None for a node that is being deleted.
    pub fn of(node: &Node) -> Option<NodeFacts> {
        if node.metadata.deletion_timestamp.is_some() {
            return None;
        }

        let spec = node.spec.as_ref();
        let amounts = node.status.as_ref().and_then(|status| status.allocatable.as_ref().or(status.capacity.as_ref()));
        let mut allocatable = Amounts::of(amounts.into_iter().flatten());
        let pods_max = allocatable.get("pods");
        allocatable.set("pods", 0);

        let annotations = node.metadata.annotations.as_ref();
        let admits = annotations.is_some_and(|annotations| annotations.contains_key(ADMITS_UNDER_PRESSURE));
        let is_shortage =
            |taint: &Taint| admits && taint.effect == "NoSchedule" && lacking_resource(&taint.key).is_some();
        let (shortages, taints) = taints(node).into_iter().partition(is_shortage);

        Some(NodeFacts {
            labels: node.metadata.labels.clone().unwrap_or_default(),
            taints,
            shortages,
            cordoned: spec.and_then(|spec| spec.unschedulable) == Some(true),
            allocatable,
            pods_max,
            images: Images::of_node(node),
            drivers: BTreeMap::new(),
            is_without_storage: is_excluded_from_storage(node) || fencing::is_lease_revoked(node),
        })
    }
}

/// A silent node cannot start pods, so it counts as unreachable before it has that taint.
fn taints(node: &Node) -> Vec<Taint> {
    let mut taints = node.spec.as_ref().and_then(|spec| spec.taints.clone()).unwrap_or_default();
    if suspicion::is_silent(node) {
        taints.push(Taint { key: fencing::UNREACHABLE.into(), effect: "NoSchedule".into(), ..Taint::default() });
    }

    taints
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::{Value, json};

    #[test]
    fn derives_pod_placement() {
        let check = |change: Value, expected: Option<Placement>| {
            let mut pod =
                json!({"metadata": {"name": "p"}, "spec": {"containers": []}, "status": {"phase": "Pending"}});
            for (part, fields) in change.as_object().unwrap() {
                fields.as_object().unwrap().iter().for_each(|(k, v)| pod[part][k] = v.clone());
            }
            let facts = PodFacts::of(&crate::tests::read(&pod), &View::default());
            assert_eq!(facts.map(|f| f.placement), expected, "{change}");
        };

        let on_node = |ending| Some(Placement::On { node: "n".into(), ending });
        let ending = json!({"deletionTimestamp": "2020-01-01T00:00:00Z"});
        check(json!({}), Some(Placement::Waiting));
        check(json!({"spec": {"nodeName": ""}}), Some(Placement::Waiting));
        check(json!({"spec": {"schedulerName": "skiff-random"}}), Some(Placement::Waiting));
        check(json!({"spec": {"schedulerName": "another"}}), None);
        check(json!({"spec": {"schedulingGates": [{"name": "g"}]}}), None);
        check(json!({"status": {"phase": "Failed"}}), None);
        check(json!({"metadata": ending}), None);
        check(json!({"spec": {"nodeName": "n"}}), on_node(false));
        check(json!({"spec": {"nodeName": "n", "schedulerName": "another"}}), on_node(false));
        check(json!({"spec": {"nodeName": "n"}, "metadata": ending}), on_node(true));
        check(json!({"spec": {"nodeName": "n"}, "status": {"phase": "Succeeded"}}), None);
    }

    #[test]
    fn reads_node_allocatable() {
        let check = |node: Value, expected: Option<(i64, i64, bool)>| {
            let facts = NodeFacts::of(&skiff_json::from_value(node.clone()).unwrap());
            assert_eq!(facts.map(|f| (f.allocatable.get("cpu"), f.pods_max, f.cordoned)), expected, "{node}");
        };

        check(json!({"metadata": {}}), Some((0, 0, false)));
        check(json!({"status": {"capacity": {"cpu": "2", "pods": "9"}}}), Some((2000, 9, false)));

        let both = json!({"capacity": {"cpu": "2"}, "allocatable": {"cpu": "1", "pods": "3"}});
        check(json!({"status": both, "spec": {"unschedulable": true}}), Some((1000, 3, true)));
        check(json!({"metadata": {"deletionTimestamp": "2020-01-01T00:00:00Z"}}), None);
    }
}
