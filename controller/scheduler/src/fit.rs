//! Whether a node can take a pod, by what the node itself says; and the words for why not.

use crate::amounts::FIRST;
use crate::class::PodClass;
use crate::facts::NodeFacts;
use crate::node::Node;
use crate::storage::Storage;
use skiff_api::bug;
use skiff_api::requirement::NodeTerm;
use std::fmt;

/// Why a node cannot take a pod. The display is kube-scheduler's wording: its users search for it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason<'a> {
    Cordoned,
    Taint,
    NodeAffinity,
    Ports,
    TooManyPods,
    /// Even the empty node has less.
    NeverEnough(&'a str),
    /// Other pods have taken it.
    Insufficient(&'a str),
    PodAffinity,
    PodAntiAffinity,
    ExistingAntiAffinity,
    Spread,
    Volume,
    NoDriver(&'a str),
    TooManyVolumes,
    NoStorage,
    Devices,
}

impl Reason<'_> {
    /// Whether removing other pods could help.
    pub fn ends_with_other_pods(&self) -> bool {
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
            | Reason::NodeAffinity
            | Reason::NeverEnough(_)
            | Reason::PodAffinity
            | Reason::Volume
            | Reason::NoDriver(_)
            | Reason::NoStorage
            | Reason::Devices => false,
        }
    }
}

impl fmt::Display for Reason<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Reason::Cordoned => "node(s) were unschedulable",
            Reason::Taint => "node(s) had untolerated taint(s)",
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
            Reason::Devices => "cannot allocate all claims",
            Reason::Volume => "node(s) didn't match PersistentVolume's node affinity",
        })
    }
}

/// Whether the node by itself takes a pod of this class; each reason against it goes to `why`. The first filter that refuses gives the reasons, as in
/// kube-scheduler; only missing resources are all named.
pub fn check<'a>(node: &Node, class: &'a PodClass, mut why: impl FnMut(Reason<'a>)) -> bool {
    let Some(facts) = &node.facts else { return false };
    let mut no = |reason| {
        why(reason);
        false
    };
    if !node.plain && !bug!("cordon_ignored") {
        if facts.cordoned && !class.tolerations.cordon {
            return no(Reason::Cordoned);
        }
        let hard = |effect: &str| effect == "NoSchedule" || effect == "NoExecute";
        if facts.taints.iter().any(|taint| hard(&taint.effect) && !class.tolerations.bear(taint))
            && !bug!("taints_ignored")
        {
            return no(Reason::Taint);
        }
    }
    if !class.selection.matches(&node.name, &facts.labels) && !bug!("selector_ignored") {
        return no(Reason::NodeAffinity);
    }
    if class.ports.iter().any(|wanted| node.ports.keys().any(|taken| wanted.clashes(taken)))
        && !bug!("ports_given_twice")
    {
        return no(Reason::Ports);
    }
    let mut fits = true;
    if i64::from(node.pods) + i64::from(!bug!("one_pod_too_many")) > node.pods_max {
        fits = no(Reason::TooManyPods);
    }
    for (i, asked) in class.requests.first.iter().enumerate().filter(|(_, asked)| **asked > 0) {
        let has = node.allocatable.first[i];
        if *asked > has {
            fits = no(Reason::NeverEnough(FIRST[i]));
        } else if i128::from(*asked) > i128::from(has) - node.requested.first[i] && !bug!("requests_do_not_add_up") {
            fits = no(Reason::Insufficient(FIRST[i]));
        }
    }
    for (name, asked) in class.requests.more.iter().filter(|(_, asked)| *asked > 0) {
        let has = node.allocatable.get(name);
        if *asked > has {
            fits = no(Reason::NeverEnough(name));
        } else if i128::from(*asked) > i128::from(has) - node.requested.get(name) {
            fits = no(Reason::Insufficient(name));
        }
    }
    let is_reached = |terms: &Vec<NodeTerm>| terms.iter().any(|term| term.matches(&node.name, &facts.labels));
    if fits && !class.storage.reach.iter().all(is_reached) && !bug!("volumes_out_of_reach") {
        return no(Reason::Volume);
    }
    fits && (class.storage.driven.is_empty() || by_drivers(node, facts, &class.storage).is_none_or(no))
}

/// What the node's CSI drivers have against a pod. A volume that is there already counts once.
fn by_drivers<'a>(node: &Node, facts: &NodeFacts, storage: &'a Storage) -> Option<Reason<'a>> {
    if !storage.room.iter().all(|places| places.iter().any(|place| place.matches(&facts.labels))) {
        return Some(Reason::NoStorage);
    }
    storage.driven.iter().find_map(|(driver, _)| {
        let Some(volumes_max) = facts.drivers.get(driver) else { return Some(Reason::NoDriver(driver)) };
        let new = storage.driven.iter().filter(|one| one.0 == *driver && !node.volumes.contains_key(*one)).count();
        let there = node.volumes.keys().filter(|one| one.0 == *driver).count();
        (new > 0 && (new + there) as u64 > *volumes_max).then_some(Reason::TooManyVolumes)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::PodFacts;
    use crate::node::Nodes;
    use serde_json::{Value, json};
    use std::sync::Arc;

    fn class(spec: Value) -> PodClass {
        let mut pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c"}]}});
        spec.as_object().unwrap().iter().for_each(|(k, v)| pod["spec"][k] = v.clone());
        PodFacts::of(&crate::tests::read(&pod), &skiff_view::View::default()).unwrap().class
    }

    fn asks(requests: Value) -> Value {
        json!({"containers": [{"name": "c", "resources": {"requests": requests}}]})
    }

    /// A node of two cores and 1Gi, of which a pod has one core and port 80 of one address.
    fn reasons(spec: Value, pod: Value) -> Vec<String> {
        let node = json!({"metadata": {"labels": {"disk": "ssd"}}, "spec": spec, "status": {"allocatable":
            {"cpu": "2", "memory": "1Gi", "pods": "2", "a.example/gpu": "1"}}});
        let facts = NodeFacts::of(&serde_json::from_value(node).unwrap()).unwrap();
        let mut nodes = Nodes::default();
        let id = nodes.name_or_new("n");
        nodes.set(id, Some(Arc::new(facts)));
        let there =
            class(json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": "1", "a.example/gpu": "1"}},
            "ports": [{"containerPort": 80, "hostPort": 80, "hostIP": "10.0.0.1"}]}]}));
        let node = &mut nodes.slab[id];
        node.requested.add(&there.requests, 1);
        node.pods = 1;
        node.ports.insert(there.ports[0].clone(), 1);
        let (class, mut found) = (class(pod), Vec::new());
        let fits = check(node, &class, |reason| found.push(format!("{reason:?}")));
        assert_eq!(fits, found.is_empty());
        nodes.outline(id);
        assert!(nodes.outlines[id.index()].has_room(&class.requests) || !fits, "an outline refuses nobody who fits");
        found
    }

    #[test]
    fn the_first_filter_that_refuses_gives_the_reasons() {
        let check = |spec: Value, pod: Value, expect: &[&str]| {
            assert_eq!(reasons(spec.clone(), pod.clone()), expect, "{spec} {pod}");
        };
        let port = |address: &str, number: i32| json!({"containers": [{"name": "c", "ports": [{"containerPort": 80, "hostPort": number, "hostIP": address}]}]});
        let anything = json!({"tolerations": [{"operator": "Exists"}]});
        let tainted = |effect: &str| json!({"taints": [{"key": "k", "effect": effect}]});
        check(json!({}), json!({}), &[]);
        check(json!({"unschedulable": true}), json!({"nodeSelector": {"disk": "hdd"}}), &["Cordoned"]);
        check(json!({"unschedulable": true}), anything.clone(), &[]);
        check(tainted("NoExecute"), json!({"nodeSelector": {"disk": "hdd"}}), &["Taint"]);
        check(tainted("NoExecute"), anything, &[]);
        check(tainted("PreferNoSchedule"), json!({}), &[]);
        check(json!({}), json!({"nodeSelector": {"disk": "hdd"}}), &["NodeAffinity"]);
        check(json!({}), json!({"nodeSelector": {"disk": "ssd"}}), &[]);
        check(json!({}), port("", 80), &["Ports"]);
        check(json!({}), port("10.0.0.1", 80), &["Ports"]);
        check(json!({}), port("10.0.0.2", 80), &[]);
        check(json!({}), port("10.0.0.1", 81), &[]);
        check(json!({}), asks(json!({"cpu": "1", "memory": "1Gi"})), &[]);
        check(json!({}), asks(json!({"cpu": "1001m"})), &["Insufficient(\"cpu\")"]);
        check(
            json!({}),
            asks(json!({"cpu": "3", "memory": "2Gi"})),
            &["NeverEnough(\"cpu\")", "NeverEnough(\"memory\")"],
        );
        check(json!({}), asks(json!({"a.example/gpu": "1"})), &["Insufficient(\"a.example/gpu\")"]);
        check(json!({}), asks(json!({"a.example/fpga": "1"})), &["NeverEnough(\"a.example/fpga\")"]);
        check(json!({}), asks(json!({"cpu": "0", "a.example/fpga": "0"})), &[]);
    }
}
