//! Definition of a scheduler equivalence class: the scheduling constraints of a pod, without its name and node. A
//! result for one pod holds for its entire class.

use crate::amounts::Amounts;
use crate::images::Images;
use crate::storage::{Storage, Unmet};
use k8s_openapi::api::core::v1::{
    NodeAffinity, NodeSelectorRequirement, NodeSelectorTerm, PodAffinityTerm, Taint, Toleration,
    TopologySpreadConstraint,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use skiff_compose_proto::annotations;
use skiff_compose_proto::kept_files::{Ledger, State, key_of};
use skiff_objects::requirement::{Labels, NodeTerm, Selector};
use skiff_objects::taints::tolerates;
use skiff_view::{Key, Pod, PodSpec, View};
use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// The zone label of nodes.
const ZONE: &str = "topology.kubernetes.io/zone";

pub const DEFAULT: &str = "default-scheduler";
pub const ROUND_ROBIN: &str = "skiff-round-robin";
pub const RANDOM: &str = "skiff-random";

/// How a node is chosen among those that fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Strategy {
    Best,
    RoundRobin,
    Random,
}

impl Strategy {
    /// None if the pod names another scheduler.
    pub fn of(spec: &PodSpec) -> Option<Strategy> {
        match spec.scheduler_name.as_deref().unwrap_or(DEFAULT) {
            DEFAULT => Some(Strategy::Best),
            ROUND_ROBIN => Some(Strategy::RoundRobin),
            RANDOM => Some(Strategy::Random),
            _ => None,
        }
    }
}

/// A host port in use on a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct HostPort {
    pub address: String,
    pub protocol: String,
    pub number: i32,
}

impl HostPort {
    pub fn conflicts_with(&self, other: &HostPort) -> bool {
        let is_wildcard = |address: &str| address == "0.0.0.0" || address == "::";
        let shares_address = self.address == other.address || is_wildcard(&self.address) || is_wildcard(&other.address);
        self.protocol == other.protocol && self.number == other.number && shares_address
    }
}

/// A pod's `nodeSelector` and required node affinity. Each spread constraint has a clone, so the lists are shared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct NodeSelection {
    pairs: Arc<[(String, String)]>,
    /// One of them must match.
    terms: Option<Arc<[NodeTerm]>>,
}

impl NodeSelection {
    pub fn matches(&self, name: &str, labels: &Labels) -> bool {
        self.pairs.iter().all(|(key, value)| labels.get(key) == Some(value))
            && self.terms.as_ref().is_none_or(|terms| terms.iter().any(|term| term.matches(name, labels)))
    }

    /// The only nodes that can match, if every term selects nodes by name.
    pub fn names(&self) -> Option<BTreeSet<&str>> {
        let lists = self.terms.as_ref()?.iter().map(NodeTerm::names).collect::<Option<Vec<_>>>()?;
        Some(lists.into_iter().flatten().map(String::as_str).collect())
    }
}

/// A pod's tolerations.
#[derive(Clone, Debug, Default)]
pub struct Tolerations {
    list: Arc<[Toleration]>,
    pub cordon: bool,
}

impl Tolerations {
    fn of(spec: &PodSpec) -> Self {
        let list = Arc::<[Toleration]>::from(spec.tolerations.as_slice());
        let cordon =
            Taint { key: "node.kubernetes.io/unschedulable".into(), effect: "NoSchedule".into(), ..Default::default() };
        let tolerates_cordon = list.iter().any(|toleration| tolerates(toleration, &cordon));
        Tolerations { list, cordon: tolerates_cordon }
    }

    pub fn tolerate(&self, taint: &Taint) -> bool {
        self.list.iter().any(|toleration| tolerates(toleration, taint))
    }
}

impl PartialEq for Tolerations {
    fn eq(&self, other: &Self) -> bool {
        self.list == other.list
    }
}
impl Eq for Tolerations {}
impl Hash for Tolerations {
    fn hash<H: Hasher>(&self, state: &mut H) {
        for toleration in self.list.iter() {
            (
                &toleration.key,
                &toleration.operator,
                &toleration.value,
                &toleration.effect,
                toleration.toleration_seconds,
            )
                .hash(state);
        }
    }
}

/// A pod affinity or anti-affinity term: the pods that it selects and its topology key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PodTerm {
    namespaces: BTreeSet<String>,
    namespace_selector: Option<Selector>,
    /// None selects no pods.
    selector: Option<Selector>,
    pub key: String,
}

impl PodTerm {
    /// The listed and the selected namespaces are combined, and neither means the pod's own (Kubernetes API reference,
    /// `PodAffinityTerm`). The API server normally merges `matchLabelKeys` into the selector. Merging again is harmless
    /// and covers objects that bypassed it.
    fn of(term: &PodAffinityTerm, own_namespace: &str, labels: &Labels) -> Self {
        let mut namespaces: BTreeSet<_> = term.namespaces.iter().flatten().cloned().collect();
        if namespaces.is_empty() && term.namespace_selector.is_none() {
            namespaces.insert(own_namespace.to_owned());
        }

        let match_keys = term.match_label_keys.as_ref();
        let mismatch_keys = term.mismatch_label_keys.as_ref();
        PodTerm {
            namespaces,
            namespace_selector: term
                .namespace_selector
                .as_ref()
                .map(|selector| Selector::of(selector, labels, None, None)),
            selector: term
                .label_selector
                .as_ref()
                .map(|selector| Selector::of(selector, labels, match_keys, mismatch_keys)),
            key: term.topology_key.clone(),
        }
    }

    /// Label pairs that every selected pod has, for indexing.
    pub fn exact_pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.selector.iter().flat_map(Selector::exact_pairs)
    }

    /// Whether the term selects pods of this class, given its namespace's labels.
    pub fn selects(&self, class: &PodClass, namespace: &Labels) -> bool {
        let is_in_namespace = self.namespaces.contains(&*class.namespace)
            || self.namespace_selector.as_ref().is_some_and(|selector| selector.matches(namespace));
        is_in_namespace && self.selector.as_ref().is_some_and(|selector| selector.matches(&class.labels))
    }
}

/// The nodes that count for a spread constraint: those that have the topology keys of all constraints of the same kind
/// and pass its node policies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Eligible {
    pub keys: Arc<[String]>,
    pub selection: Option<NodeSelection>,
    pub tolerations: Option<Tolerations>,
}

/// A topology spread constraint.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Spread {
    pub key: String,
    pub selector: Option<Selector>,
    pub eligible: Eligible,
    pub max_skew: i64,
    pub min_domains: i64,
}

/// The scheduling-relevant fields of a pod.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PodClass {
    pub namespace: Box<str>,
    pub labels: Labels,
    pub requests: Amounts,
    pub ports: Vec<HostPort>,
    pub selection: NodeSelection,
    pub preferred: Vec<(i64, NodeTerm)>,
    pub tolerations: Tolerations,
    /// It has a controller or a claim. A shortage must not block a failover, a deploy or the return to a volume.
    pub runs_under_pressure: bool,
    pub near: Arc<[PodTerm]>,
    pub apart: Vec<PodTerm>,
    /// Preferred affinity terms with their weights, which are negative for anti-affinity.
    pub preferred_affinity: Vec<(i64, PodTerm)>,
    /// `DoNotSchedule`.
    pub hard_spread: Vec<Spread>,
    /// `ScheduleAnyway`.
    pub soft_spread: Vec<Spread>,
    /// Default zone spreading among pods of the same owner, identified by their labels. Used if the pod has no spread
    /// constraints.
    pub siblings: Option<Spread>,
    pub storage: Storage,
    /// Its ResourceClaims, while it is pending.
    pub devices: Vec<Key>,
    pub images: Images,
    pub priority: i32,
    /// Whether it may preempt lower-priority pods.
    pub preempts: bool,
    pub strategy: Strategy,
    /// The uid of the controlling owner.
    pub owner: Option<Box<str>>,
}

impl PodClass {
    pub fn of(pod: &Pod, view: &View) -> PodClass {
        let spec = &*pod.spec;
        let namespace = pod.identity.key.namespace.as_str();
        let labels = Labels::clone(&pod.labels);

        let affinity = spec.affinity.as_ref();
        let pod_affinity = affinity.and_then(|affinity| affinity.pod_affinity.as_ref());
        let anti_affinity = affinity.and_then(|affinity| affinity.pod_anti_affinity.as_ref());
        let term = |term: &PodAffinityTerm| PodTerm::of(term, namespace, &labels);
        let required_affinity =
            pod_affinity.and_then(|rules| rules.required_during_scheduling_ignored_during_execution.as_ref());
        let required_anti_affinity =
            anti_affinity.and_then(|rules| rules.required_during_scheduling_ignored_during_execution.as_ref());
        let soft_affinity =
            pod_affinity.and_then(|rules| rules.preferred_during_scheduling_ignored_during_execution.as_ref());
        let soft_anti_affinity =
            anti_affinity.and_then(|rules| rules.preferred_during_scheduling_ignored_during_execution.as_ref());
        let weighted = [(1, soft_affinity), (-1, soft_anti_affinity)].into_iter().flat_map(|(sign, list)| {
            list.into_iter()
                .flatten()
                .map(move |weighted| (sign * i64::from(weighted.weight), &weighted.pod_affinity_term))
        });

        let (selection, mut preferred) =
            node_affinity(spec, affinity.and_then(|affinity| affinity.node_affinity.as_ref()));
        preferred.extend(previous_nodes(pod, view).map(|term| (1, term)));
        preferred.extend(prepared_nodes(pod, view).map(|term| (PREPARED_WEIGHT, term)));
        let tolerations = Tolerations::of(spec);

        let spread = |is_hard: bool| {
            let constraints = spec.topology_spread_constraints.iter();
            let selected: Vec<_> = constraints
                .filter(|constraint| (constraint.when_unsatisfiable == "DoNotSchedule") == is_hard)
                .collect();
            let keys: Arc<[_]> = selected.iter().map(|constraint| constraint.topology_key.clone()).collect();
            selected
                .iter()
                .map(|constraint| spread(constraint, &keys, &labels, &selection, &tolerations))
                .collect::<Vec<_>>()
        };

        let mut storage = Storage::of(pod, view);
        let (devices, device_problem) = crate::pod_claims::devices(pod, view);
        storage.unmet = storage.unmet.or(device_problem.map(Unmet::Devices));

        PodClass {
            requests: Amounts::requested_by(spec),
            ports: ports(spec),
            near: required_affinity.into_iter().flatten().map(term).collect(),
            apart: required_anti_affinity.into_iter().flatten().map(term).collect(),
            preferred_affinity: weighted.map(|(weight, preferred)| (weight, term(preferred))).collect(),
            hard_spread: spread(true),
            soft_spread: spread(false),
            siblings: siblings(pod).filter(|_| spec.topology_spread_constraints.is_empty()),
            selection,
            preferred,
            tolerations,
            runs_under_pressure: pod.identity.controller().is_some() || !pod.claims.is_empty(),
            storage,
            devices,
            images: Images::of_pod(spec),
            priority: spec.priority.unwrap_or(0),
            preempts: spec.preemption_policy.as_deref() != Some("Never"),
            // A pod with another scheduler is never placed here, but counts like any other once it is bound.
            strategy: Strategy::of(spec).unwrap_or(Strategy::Best),
            owner: pod.identity.controller().map(|owner| owner.uid.as_str().into()),
            namespace: namespace.into(),
            labels,
        }
    }
}

/// The nodes that have the files of a Compose service's previous containers.
fn previous_nodes(pod: &Pod, view: &View) -> Option<NodeTerm> {
    let name = pod.labels.get(annotations::SERVICE_LABEL)?;
    let service = view.services.get(&Key::new(&pod.identity.key.namespace, name))?;
    let nodes = service.metadata.annotations.as_ref()?.get(annotations::PREVIOUS_NODES)?;
    Some(named(nodes.split(',').map(String::from).collect()))
}

/// Above any preference of the pod itself: another node may have no space for its files.
const PREPARED_WEIGHT: i64 = 10_000;

/// The nodes to which the files of a pending pod's predecessor were copied ahead.
fn prepared_nodes(pod: &Pod, view: &View) -> Option<NodeTerm> {
    let (Some(key), None) = (pod.files_key.as_deref(), &pod.node) else { return None };
    let mut services = view.services.namespace(&pod.identity.key.namespace).map(|(_, service)| &service.metadata);
    let ledger = Ledger::of(services.find(|service| key_of(service) == Some(key))?)?;

    let has_left = |uid: &str| view.identity(uid).is_none_or(|predecessor| predecessor.deleting);
    let nodes = Vec::from_iter(ledger.layers.iter().filter_map(|layer| match &layer.state {
        State::Prepared(node) if has_left(&layer.pod) && !ledger.is_awaited(&layer.pod) => Some(node.clone()),
        _ => None,
    }));
    (!nodes.is_empty()).then(|| named(nodes))
}

fn named(nodes: Vec<String>) -> NodeTerm {
    let values = Some(nodes);
    let requirement = NodeSelectorRequirement { key: "metadata.name".into(), operator: "In".into(), values };
    NodeTerm::of(&NodeSelectorTerm { match_fields: Some(vec![requirement]), match_expressions: None })
}

fn node_affinity(spec: &PodSpec, affinity: Option<&NodeAffinity>) -> (NodeSelection, Vec<(i64, NodeTerm)>) {
    let required = affinity.and_then(|affinity| affinity.required_during_scheduling_ignored_during_execution.as_ref());
    let preferred =
        affinity.and_then(|affinity| affinity.preferred_during_scheduling_ignored_during_execution.as_ref());
    let selection = NodeSelection {
        pairs: spec.node_selector.iter().map(|(key, value)| (key.clone(), value.clone())).collect(),
        terms: required.map(|selector| selector.node_selector_terms.iter().map(NodeTerm::of).collect()),
    };
    let preferred = preferred.into_iter().flatten();
    (selection, preferred.map(|term| (i64::from(term.weight), NodeTerm::of(&term.preference))).collect())
}

/// Source: Kubernetes documentation, "Pod Topology Spread Constraints". By default the policies honor affinity and
/// ignore taints.
fn spread(
    constraint: &TopologySpreadConstraint,
    keys: &Arc<[String]>,
    labels: &Labels,
    selection: &NodeSelection,
    tolerations: &Tolerations,
) -> Spread {
    let honours_affinity = constraint.node_affinity_policy.as_deref() != Some("Ignore");
    let honours_taints = constraint.node_taints_policy.as_deref() == Some("Honor");
    let match_keys = constraint.match_label_keys.as_ref();

    Spread {
        key: constraint.topology_key.clone(),
        selector: constraint.label_selector.as_ref().map(|selector| Selector::of(selector, labels, match_keys, None)),
        eligible: Eligible {
            keys: keys.clone(),
            selection: honours_affinity.then(|| selection.clone()),
            tolerations: honours_taints.then(|| tolerations.clone()),
        },
        max_skew: i64::from(constraint.max_skew),
        min_domains: i64::from(constraint.min_domains.unwrap_or(1)),
    }
}

/// Labels that differ between pods of one owner.
const PER_POD_LABELS: [&str; 2] = ["statefulset.kubernetes.io/pod-name", "apps.kubernetes.io/pod-index"];

fn siblings(pod: &Pod) -> Option<Spread> {
    // Owners whose pods share the labels of one template.
    let template_owners = ["ReplicaSet", "ReplicationController", "StatefulSet"];
    pod.identity.controller().filter(|owner| template_owners.contains(&&*owner.kind))?;

    let labels = pod.labels.iter().filter(|(key, _)| !PER_POD_LABELS.contains(&key.as_str()));
    let labels: Labels = labels.map(|(key, value)| (key.clone(), value.clone())).collect();
    let selector = LabelSelector { match_labels: Some(labels), match_expressions: None };
    Some(Spread {
        key: ZONE.into(),
        selector: Some(Selector::of(&selector, &Labels::new(), None, None)),
        eligible: Eligible::default(),
        max_skew: 0,
        min_domains: 0,
    })
}

fn ports(spec: &PodSpec) -> Vec<HostPort> {
    let containers = spec.containers.iter().chain(&spec.init_containers);
    let ports = containers.flat_map(|container| &container.ports).filter_map(|port| {
        Some(HostPort {
            number: port.host_port.filter(|number| *number > 0)?,
            address: port.host_ip.clone().filter(|address| !address.is_empty()).unwrap_or_else(|| "0.0.0.0".into()),
            protocol: port.protocol.clone().unwrap_or_else(|| "TCP".into()),
        })
    });
    ports.collect()
}
