//! Pulls the images of a pod that must not run twice on the nodes that it may move to, while it still runs.
//!
//! A short-lived pod does that on each node, so the pull has the workload's pull secrets and the namespace's policies.
//! Its command makes the node end it as soon as the image is present.

use super::departure::{Workload, destinations};
use crate::action::{Action, value};
use crate::pods;
use k8s_openapi::api::core::v1::{Container, Node, PodSpec};
use skiff_json::{Value, json};
use skiff_types::compose::INSPECT_COMMAND;
use skiff_view::{Pod, Trouble, View};
use std::sync::Arc;

/// The name of such a pod starts with this, and the moving pod is its controller.
const NAME_PREFIX: &str = "skiff-pull-";
/// The scheduler prefers empty nodes, so the emptiest ones are the likely targets.
const NODES_MAX: usize = 3;

/// Creates a pod on each likely target that lacks an image.
pub(super) fn start(view: &View, pod: &Pod) -> Vec<Action> {
    let spec = Workload::of(view, pod).and_then(|workload| workload.template.spec);
    let Some(spec) = spec.filter(|_| !limits_pod_count(view, pod)) else { return Vec::new() };

    let mut nodes: Vec<_> = destinations(view, pod).collect();
    nodes.sort_by_cached_key(|node| view.pods_on(name(node)).count());

    let create = |node: &Node| {
        let all = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        let missing: Vec<_> = all.filter(|container| needs_pull(node, container)).collect();
        let object = (!missing.is_empty()).then(|| manifest(pod, &spec, name(node), &missing))?;
        Some(Action::Create { resource: pods::resource(), object, announce: None })
    };
    nodes.into_iter().take(NODES_MAX).filter_map(create).collect()
}

/// The pods that pull for this one.
pub(super) fn pods_for<'a>(view: &'a View, pod: &'a Pod) -> impl Iterator<Item = &'a Arc<Pod>> {
    let controlled = view.pods_of(&pod.identity.uid).filter(|(key, puller)| {
        key.namespace == pod.identity.key.namespace && key.name.starts_with(NAME_PREFIX) && !puller.is_deleting()
    });
    controlled.map(|(_, puller)| puller)
}

pub(super) fn is_done(puller: &Pod) -> bool {
    puller.is_finished() || matches!(puller.trouble.as_deref(), Some(Trouble::Blocked { .. }))
}

/// Such a quota's last slot is needed for a spare or a replacement.
fn limits_pod_count(view: &View, pod: &Pod) -> bool {
    let quotas = view.resource_quotas.namespace(&pod.identity.key.namespace);
    let mut limits = quotas.filter_map(|(_, quota)| quota.spec.as_ref()?.hard.as_ref());
    limits.any(|hard| hard.contains_key("pods") || hard.contains_key("count/pods"))
}

fn name(node: &Node) -> &str {
    node.metadata.name.as_deref().unwrap_or_default()
}

fn needs_pull(node: &Node, container: &Container) -> bool {
    fn short(image: &str) -> &str {
        image.trim_start_matches("docker.io/").trim_start_matches("library/").trim_end_matches(":latest")
    }

    let wanted = short(container.image.as_deref().unwrap_or_default());
    let images = node.status.iter().flat_map(|status| status.images.iter().flatten());
    let is_present = images.flat_map(|image| image.names.iter().flatten()).any(|name| short(name) == wanted);
    !is_present && container.image_pull_policy.as_deref() != Some("Never")
}

/// It keeps the template's security settings, so that admission treats both alike.
fn manifest(pod: &Pod, spec: &PodSpec, node: &str, containers: &[&Container]) -> Value {
    let container = |container: &&Container| Container {
        name: container.name.clone(),
        image: container.image.clone(),
        image_pull_policy: container.image_pull_policy.clone(),
        security_context: container.security_context.clone(),
        command: Some(vec![INSPECT_COMMAND.into()]),
        ..Container::default()
    };
    let spec = PodSpec {
        containers: containers.iter().map(container).collect(),
        node_name: Some(node.into()),
        restart_policy: Some("Never".into()),
        automount_service_account_token: Some(false),
        image_pull_secrets: spec.image_pull_secrets.clone(),
        service_account_name: spec.service_account_name.clone(),
        security_context: spec.security_context.clone(),
        tolerations: spec.tolerations.clone(),
        ..PodSpec::default()
    };

    let key = &pod.identity.key;
    let owner =
        json!({"apiVersion": "v1", "kind": "Pod", "name": key.name, "uid": pod.identity.uid, "controller": true});
    let metadata = json!({"generateName": NAME_PREFIX, "namespace": key.namespace, "ownerReferences": [owner]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": value(&spec)})
}
