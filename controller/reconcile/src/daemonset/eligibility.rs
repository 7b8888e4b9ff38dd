//! Node eligibility for a DaemonSet's pods. Only the template's node constraints count. Capacity is left to the
//! scheduler.

use super::pod::tolerations;
use k8s_openapi::api::core::v1::{Node, PodTemplateSpec, Taint, Toleration};
use skiff_objects::requirement::NodeTerm;
use skiff_objects::taints::tolerates;
use skiff_types::bug;
use skiff_view::{Labels, Pod};

/// Whether a node should run the DaemonSet's pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Eligibility {
    /// The node should have a pod.
    Eligible,
    /// The node gets no new pod, but an existing one may stay.
    KeepExisting,
    Ineligible,
}

/// A template's node constraints.
pub struct NodeConstraints {
    node: Option<String>,
    labels: Labels,
    /// Required node affinity terms. If set, one must match.
    terms: Option<Vec<NodeTerm>>,
    tolerations: Vec<Toleration>,
}

impl NodeConstraints {
    pub fn of(template: &PodTemplateSpec) -> NodeConstraints {
        let spec = template.spec.clone().unwrap_or_default();
        let affinity = spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
        let required =
            affinity.and_then(|affinity| affinity.required_during_scheduling_ignored_during_execution.as_ref());
        NodeConstraints {
            tolerations: tolerations(&spec),
            node: spec.node_name.filter(|name| !name.is_empty()),
            labels: spec.node_selector.unwrap_or_default(),
            terms: required.map(|selector| selector.node_selector_terms.iter().map(NodeTerm::of).collect()),
        }
    }

    pub fn eligibility(&self, node: &Node) -> Eligibility {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let no_labels = Labels::new();
        let labels = node.metadata.labels.as_ref().unwrap_or(&no_labels);
        let is_selected = self.node.as_deref().is_none_or(|node_name| node_name == name)
            && self.labels.iter().all(|(label, value)| labels.get(label) == Some(value))
            && self.terms.as_ref().is_none_or(|terms| terms.iter().any(|term| term.matches(name, labels)));
        if !is_selected {
            return Eligibility::Ineligible;
        }

        let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_ref());
        let is_tolerated = |taint: &Taint| {
            self.tolerations.iter().any(|toleration| tolerates(toleration, taint)) || bug!("daemons_on_any_node")
        };
        let untolerated: Vec<_> = taints
            .into_iter()
            .flatten()
            .filter(|taint| taint.effect != "PreferNoSchedule" && !is_tolerated(taint))
            .collect();
        match untolerated.as_slice() {
            [] => Eligibility::Eligible,
            taints if taints.iter().any(|taint| taint.effect == "NoExecute") => Eligibility::Ineligible,
            _ => Eligibility::KeepExisting,
        }
    }
}

/// The pod's node: the one it is bound to, or the one its affinity pins it to.
pub fn node_of(pod: &Pod) -> Option<String> {
    let affinity = || pod.spec.affinity.as_ref()?.node_affinity.as_ref();
    let only_node = || {
        let required = affinity()?.required_during_scheduling_ignored_during_execution.as_ref()?;
        let term = NodeTerm::of(required.node_selector_terms.first()?);
        term.names()?.first().cloned()
    };
    pod.node.as_deref().map(str::to_owned).or_else(only_node)
}
