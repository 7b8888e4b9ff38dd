//! Builds a DaemonSet pod: the template, pinned to one node, with tolerations for node conditions.

use super::{DaemonState, HASH};
use crate::action::Plan;
use crate::backoff;
use k8s_openapi::api::core::v1::{PodSpec, Toleration};
use skiff_json::json;

/// The template's tolerations plus the default DaemonSet tolerations.
///
/// Source: Kubernetes documentation, "DaemonSet", "Taints and tolerations".
pub fn tolerations(spec: &PodSpec) -> Vec<Toleration> {
    const DEFAULT_TOLERATIONS: [(&str, &str); 7] = [
        ("not-ready", "NoExecute"),
        ("unreachable", "NoExecute"),
        ("disk-pressure", "NoSchedule"),
        ("memory-pressure", "NoSchedule"),
        ("pid-pressure", "NoSchedule"),
        ("unschedulable", "NoSchedule"),
        // Only for `hostNetwork` pods.
        ("network-unavailable", "NoSchedule"),
    ];

    let count = DEFAULT_TOLERATIONS.len() - usize::from(spec.host_network != Some(true));
    let mut tolerations = spec.tolerations.clone().unwrap_or_default();
    for (condition, effect) in &DEFAULT_TOLERATIONS[..count] {
        let added = Toleration {
            key: Some(format!("node.kubernetes.io/{condition}")),
            operator: Some("Exists".into()),
            effect: Some((*effect).into()),
            ..Default::default()
        };
        // This overrides the template's `tolerationSeconds` for the same taint.
        tolerations.retain(|toleration| {
            (&toleration.key, &toleration.operator, &toleration.effect) != (&added.key, &added.operator, &added.effect)
        });
        tolerations.push(added);
    }
    tolerations
}

impl DaemonState<'_> {
    /// Creates the pod for a node. `failures` is the number of its failed predecessors.
    pub fn create(&self, node: &str, failures: i32, plan: &mut Plan) {
        let mut pod = self.parent.pod(&self.spec.template);
        pod["metadata"]["labels"][HASH] = json!(self.hash);
        let generation = self
            .set
            .metadata
            .annotations
            .as_ref()
            .and_then(|annotations| annotations.get("deprecated.daemonset.template.generation"));
        if let Some(generation) = generation {
            pod["metadata"]["labels"]["pod-template-generation"] = json!(generation);
        }

        backoff::annotate(&mut pod, failures);
        let spec = self.spec.template.spec.clone().unwrap_or_default();
        pod["spec"]["tolerations"] = json!(tolerations(&spec));

        // This replaces the template's required node affinity, which the node already satisfies.
        pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] = json!({
            "nodeSelectorTerms": [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}],
        });

        self.parent.create(pod, plan);
    }
}
