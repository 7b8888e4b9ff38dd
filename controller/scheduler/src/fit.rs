//! Node filters: whether a pod fits a node, ignoring topology, and the reasons if it does not.

use crate::amounts::FIRST;
use crate::class::PodClass;
use crate::facts::NodeFacts;
use crate::node::Node;
use crate::storage::Storage;
use skiff_objects::requirement::NodeTerm;
use skiff_objects::taints::lacking_resource;
use skiff_types::bug;
use std::fmt;

/// The reason that a pod does not fit a node. `Display` uses kube-scheduler's wording, which users search for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason<'a> {
    Cordoned,
    Taint,
    /// The taint of a node that lacks this resource.
    Pressure(&'static str),
    NodeAffinity,
    Ports,
    TooManyPods,
    /// The request exceeds the node's allocatable amount.
    NeverEnough(&'a str),
    /// Other pods use too much of the resource.
    Insufficient(&'a str),
    PodAffinity,
    PodAntiAffinity,
    ExistingAntiAffinity,
    Spread,
    Volume,
    NoDriver(&'a str),
    TooManyVolumes,
    NoStorage,
    ExcludedFromStorage,
    Devices,
}

impl Reason<'_> {
    /// Whether removing other pods could help.
    pub fn is_resolvable_by_preemption(&self) -> bool {
        match self {
            Reason::Ports
            | Reason::TooManyPods
            | Reason::TooManyVolumes
            | Reason::Insufficient(_)
            | Reason::PodAntiAffinity
            | Reason::ExistingAntiAffinity
            | Reason::Spread => true,
            Reason::Cordoned
            | Reason::Taint
            | Reason::Pressure(_)
            | Reason::NodeAffinity
            | Reason::NeverEnough(_)
            | Reason::PodAffinity
            | Reason::Volume
            | Reason::NoDriver(_)
            | Reason::NoStorage
            | Reason::ExcludedFromStorage
            | Reason::Devices => false,
        }
    }
}

impl Reason<'static> {
    /// Only a node's own pressure taints are named. Any other key may be confidential.
    fn of_taint(key: &str) -> Reason<'static> {
        lacking_resource(key).map_or(Reason::Taint, Reason::Pressure)
    }
}

impl fmt::Display for Reason<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Reason::Cordoned => "node(s) were unschedulable",
            Reason::Taint => "node(s) had untolerated taint(s)",
            Reason::Pressure(resource) => return write!(f, "{} for lack of {resource}", Reason::Taint),
            Reason::NodeAffinity => "node(s) didn't match Pod's node affinity/selector",
            Reason::Ports => "node(s) didn't have free ports for the requested pod ports",
            Reason::TooManyPods => "Too many pods",
            Reason::NeverEnough(resource) | Reason::Insufficient(resource) => {
                return write!(f, "Insufficient {resource}");
            }
            Reason::PodAffinity => "node(s) didn't match pod affinity rules",
            Reason::PodAntiAffinity => "node(s) didn't match pod anti-affinity rules",
            Reason::ExistingAntiAffinity => "node(s) didn't satisfy existing pods anti-affinity rules",
            Reason::Spread => "node(s) didn't match pod topology spread constraints",
            Reason::NoDriver(driver) => return write!(f, "node(s) didn't have the CSI driver {driver}"),
            Reason::TooManyVolumes => "node(s) exceed max volume count",
            Reason::NoStorage => "node(s) did not have enough free storage",
            Reason::ExcludedFromStorage => "node(s) were excluded from replicated storage",
            Reason::Devices => "cannot allocate all claims",
            Reason::Volume => "node(s) didn't match PersistentVolume's node affinity",
        })
    }
}

/// Whether a pod of this class fits the node, ignoring topology. Reasons are passed to `report`. As in kube-scheduler,
/// only the first failing filter reports, but it lists every insufficient resource.
pub fn check<'a>(node: &Node, class: &'a PodClass, mut report: impl FnMut(Reason<'a>)) -> bool {
    let Some(facts) = &node.facts else { return false };
    let mut reject = |reason| {
        report(reason);
        false
    };

    if !node.is_unrestricted && !bug!("cordon_ignored") {
        if facts.cordoned && !class.tolerations.cordon {
            return reject(Reason::Cordoned);
        }
        let is_hard = |effect: &str| effect == "NoSchedule" || effect == "NoExecute";
        let shortages = facts.shortages.iter().filter(|_| !class.runs_under_pressure);
        let untolerated = facts
            .taints
            .iter()
            .chain(shortages)
            .filter(|taint| is_hard(&taint.effect) && !class.tolerations.tolerate(taint));
        let reasons = untolerated.map(|taint| Reason::of_taint(&taint.key));
        if let Some(reason) = reasons.min_by_key(|reason| *reason == Reason::Taint)
            && !bug!("taints_ignored")
        {
            return reject(reason);
        }
    }

    if !class.selection.matches(&node.name, &facts.labels) && !bug!("selector_ignored") {
        return reject(Reason::NodeAffinity);
    }

    let has_port_conflict = class.ports.iter().any(|port| node.ports.keys().any(|used| port.conflicts_with(used)));
    if has_port_conflict && !bug!("ports_given_twice") {
        return reject(Reason::Ports);
    }

    let mut fits = true;
    if i64::from(node.pods) + i64::from(!bug!("one_pod_too_many")) > node.pods_max {
        fits = reject(Reason::TooManyPods);
    }
    for (index, requested) in class.requests.first.iter().enumerate().filter(|(_, requested)| **requested > 0) {
        let allocatable = node.allocatable.first[index];
        if *requested > allocatable {
            fits = reject(Reason::NeverEnough(FIRST[index]));
        } else if i128::from(*requested) > i128::from(allocatable) - node.requested.first[index]
            && !bug!("requests_do_not_add_up")
        {
            fits = reject(Reason::Insufficient(FIRST[index]));
        }
    }

    for (name, requested) in class.requests.extended.iter().filter(|(_, requested)| *requested > 0) {
        let allocatable = node.allocatable.get(name);
        if *requested > allocatable {
            fits = reject(Reason::NeverEnough(name));
        } else if i128::from(*requested) > i128::from(allocatable) - node.requested.get(name) {
            fits = reject(Reason::Insufficient(name));
        }
    }

    let is_accessible = |terms: &Vec<NodeTerm>| terms.iter().any(|term| term.matches(&node.name, &facts.labels));
    if fits && !class.storage.reach.iter().all(is_accessible) && !bug!("volumes_out_of_reach") {
        return reject(Reason::Volume);
    }

    fits && (class.storage.csi_volumes.is_empty() || check_csi(node, facts, &class.storage).is_none_or(reject))
}

/// Checks the node's CSI drivers, volume limits and storage capacity. A volume that is already attached counts once.
fn check_csi<'a>(node: &Node, facts: &NodeFacts, storage: &'a Storage) -> Option<Reason<'a>> {
    if facts.is_without_storage && !storage.replicated.is_empty() {
        return Some(Reason::ExcludedFromStorage);
    }
    if !storage
        .capacity_topologies
        .iter()
        .all(|topologies| topologies.iter().any(|topology| topology.matches(&facts.labels)))
    {
        return Some(Reason::NoStorage);
    }

    storage.csi_volumes.iter().find_map(|(driver, _)| {
        let Some(volumes_max) = facts.drivers.get(driver) else { return Some(Reason::NoDriver(driver)) };
        let driver_volumes = storage.csi_volumes.iter().filter(|(name, _)| name == driver);
        let unattached = driver_volumes.filter(|volume| !node.volumes.contains_key(*volume)).count();
        let attached = node.volumes.keys().filter(|(name, _)| name == driver).count();
        (unattached > 0 && (unattached + attached) as u64 > *volumes_max).then_some(Reason::TooManyVolumes)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::PodFacts;
    use crate::node::Nodes;
    use skiff_json::{Value, json};
    use std::sync::Arc;

    fn class(spec: Value) -> PodClass {
        let mut pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c"}]}});
        spec.as_object().unwrap().iter().for_each(|(k, v)| pod["spec"][k] = v.clone());
        PodFacts::of(&crate::tests::read(&pod), &skiff_view::View::default()).unwrap().class
    }

    fn requesting(requests: Value) -> Value {
        json!({"containers": [{"name": "c", "resources": {"requests": requests}}]})
    }

    /// Uses a node with 2 cores and 1Gi, where a pod takes one core and port 80 on one address.
    fn reasons(spec: Value, pod: Value) -> Vec<String> {
        let node = json!({"metadata": {"labels": {"disk": "ssd"}}, "spec": spec, "status": {"allocatable":
            {"cpu": "2", "memory": "1Gi", "pods": "2", "a.example/gpu": "1"}}});
        let facts = NodeFacts::of(&skiff_json::from_value(node).unwrap()).unwrap();
        let mut nodes = Nodes::default();
        let id = nodes.find_or_insert("n");

        nodes.set(id, Some(Arc::new(facts)));
        let running =
            class(json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": "1", "a.example/gpu": "1"}},
            "ports": [{"containerPort": 80, "hostPort": 80, "hostIP": "10.0.0.1"}]}]}));
        let node = &mut nodes.slab[id];

        node.requested.add(&running.requests, 1);
        node.pods = 1;
        node.ports.insert(running.ports[0].clone(), 1);
        let class = class(pod);
        let mut found = Vec::new();
        let fits = check(node, &class, |reason| found.push(format!("{reason:?}")));

        assert_eq!(fits, found.is_empty());
        nodes.outline(id);
        assert!(
            nodes.outlines[id.index()].has_capacity(&class.requests) || !fits,
            "an outline never rejects a pod that fits"
        );

        found
    }

    #[test]
    fn first_failing_filter_gives_the_reasons() {
        let check = |spec: Value, pod: Value, expected: &[&str]| {
            assert_eq!(reasons(spec.clone(), pod.clone()), expected, "{spec} {pod}");
        };
        let port = |address: &str, number: i32| json!({"containers": [{"name": "c", "ports": [{"containerPort": 80, "hostPort": number, "hostIP": address}]}]});
        let tolerates_all = json!({"tolerations": [{"operator": "Exists"}]});
        let tainted = |effect: &str| json!({"taints": [{"key": "k", "effect": effect}]});

        check(json!({}), json!({}), &[]);
        check(json!({"unschedulable": true}), json!({"nodeSelector": {"disk": "hdd"}}), &["Cordoned"]);
        check(json!({"unschedulable": true}), tolerates_all.clone(), &[]);
        check(tainted("NoExecute"), json!({"nodeSelector": {"disk": "hdd"}}), &["Taint"]);
        check(tainted("NoExecute"), tolerates_all, &[]);

        let keys = ["k", "node.kubernetes.io/disk-pressure"].map(|key| json!({"key": key, "effect": "NoSchedule"}));
        check(json!({"taints": keys}), json!({}), &["Pressure(\"disk space\")"]);
        check(tainted("PreferNoSchedule"), json!({}), &[]);
        check(json!({}), json!({"nodeSelector": {"disk": "hdd"}}), &["NodeAffinity"]);
        check(json!({}), json!({"nodeSelector": {"disk": "ssd"}}), &[]);
        check(json!({}), port("", 80), &["Ports"]);
        check(json!({}), port("10.0.0.1", 80), &["Ports"]);
        check(json!({}), port("10.0.0.2", 80), &[]);
        check(json!({}), port("10.0.0.1", 81), &[]);
        check(json!({}), requesting(json!({"cpu": "1", "memory": "1Gi"})), &[]);
        check(json!({}), requesting(json!({"cpu": "1001m"})), &["Insufficient(\"cpu\")"]);
        check(
            json!({}),
            requesting(json!({"cpu": "3", "memory": "2Gi"})),
            &["NeverEnough(\"cpu\")", "NeverEnough(\"memory\")"],
        );
        check(json!({}), requesting(json!({"a.example/gpu": "1"})), &["Insufficient(\"a.example/gpu\")"]);
        check(json!({}), requesting(json!({"a.example/fpga": "1"})), &["NeverEnough(\"a.example/fpga\")"]);
        check(json!({}), requesting(json!({"cpu": "0", "a.example/fpga": "0"})), &[]);
    }
}
