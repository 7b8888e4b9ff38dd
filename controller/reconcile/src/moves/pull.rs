//! Pulls the images of a pod that must not run twice on the nodes that it may move to, while it still runs.
//!
//! A short-lived pod does that on each node, so the pull has the workload's pull secrets and the namespace's policies.
//! Its command makes the node end it as soon as the image is present.

use super::departure::{Workload, destinations, may_run_twice};
use super::request;
use crate::action::{Action, value};
use crate::pods;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, Node, PodSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use skiff_compose_proto::annotations::INSPECT_COMMAND;
use skiff_failover::pod_moves::{Move, Stage};
use skiff_json::{Value, json};
use skiff_view::{Pod, Trouble, View};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The name of such a pod starts with this, and the moving pod is its controller.
const NAME_PREFIX: &str = "skiff-pull-";
/// The scheduler prefers empty nodes, so the emptiest ones are the likely targets.
const NODES_MAX: usize = 3;

/// How long the creation of these pods is repeated. A full quota first has to stop charging the original.
const CREATE_MAX: SignedDuration = SignedDuration::from_secs(3);
/// A node tries a failed pull again within this time.
const FAILURE_MAX: SignedDuration = SignedDuration::from_secs(15);

pub(super) const PULLING: &str = "other nodes are pulling its images";

/// Creates a pod on each likely target that has to contact a registry, unless the move has such pods already.
pub(super) fn start(view: &View, pod: &Pod, request: &Move, now: Timestamp) -> Vec<Action> {
    let is_due = match request.stage {
        Stage::Pulling => request.age(now) < CREATE_MAX,
        Stage::Queued | Stage::Failing | Stage::Released => false,
        _ => true,
    };
    if !is_due || pods_for(view, pod).next().is_some() || would_take_last_slot(view, pod) {
        return Vec::new();
    }

    let mut nodes: Vec<_> = destinations(view, pod).collect();
    nodes.sort_by_cached_key(|node| view.pods_on(name(node)).count());

    let objects = nodes.into_iter().take(NODES_MAX).filter_map(|node| pod_on(view, pod, node));
    objects.map(|object| Action::Create { resource: pods::resource(), object, announce: None }).collect()
}

/// The pod that pulls for this one on a node. `None` if its replacement needs no registry there.
pub fn pod_on(view: &View, pod: &Pod, node: &Node) -> Option<Value> {
    let spec = Workload::of(view, pod)?.template.spec?;
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let missing: Vec<_> = containers.filter(|container| needs_pull(node, container)).collect();
    missing.first()?;

    let key = &pod.identity.key;
    let has_quota = view.resource_quotas.namespace(&key.namespace).next().is_some();
    let mut object = manifest(&key.namespace, &spec, name(node), &missing, has_quota);
    object["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "Pod", "name": key.name, "uid": pod.identity.uid, "controller": true}]);
    Some(object)
}

/// The pods that pull for this one.
pub fn pods_for<'a>(view: &'a View, pod: &'a Pod) -> impl Iterator<Item = &'a Arc<Pod>> {
    let controlled = view.pods_of(&pod.identity.uid).filter(|(key, puller)| {
        key.namespace == pod.identity.key.namespace && key.name.starts_with(NAME_PREFIX) && !puller.is_deleting()
    });
    controlled.map(|(_, puller)| puller)
}

pub fn is_puller(pod: &Pod) -> bool {
    pod.identity.key.name.starts_with(NAME_PREFIX) && pod.identity.controller().is_some_and(|owner| owner.kind == "Pod")
}

/// The stage and the message of a pod, until the likely targets have its images.
pub fn hold(view: &View, pod: &Pod, now: Timestamp) -> Option<(Stage, String)> {
    let mut hold = None;

    for puller in pods_for(view, pod).filter(|puller| !puller.is_finished() && !puller.is_suspected) {
        if let Some(Trouble::Blocked { message, .. }) = puller.trouble.as_deref()
            && request::age(puller, now) >= FAILURE_MAX
        {
            let node = puller.node.as_deref().unwrap_or_default();
            return Some((Stage::Failing, format!("node {node} cannot get its image: {message}")));
        }
        hold = Some((Stage::Pulling, PULLING.into()));
    }
    hold
}

/// Whether a quota limits the number of pods while a spare in the namespace still needs its slot.
fn would_take_last_slot(view: &View, pod: &Pod) -> bool {
    let namespace = &pod.identity.key.namespace;
    let mut limits =
        view.resource_quotas.namespace(namespace).filter_map(|(_, quota)| quota.spec.as_ref()?.hard.as_ref());
    let mut neighbours = view.pods_on(pod.node.as_deref().unwrap_or_default());

    limits.any(|hard| hard.contains_key("pods") || hard.contains_key("count/pods"))
        && neighbours.any(|(key, other)| {
            let stage = other.moving.as_ref().map(|request| request.stage);
            key.namespace == *namespace
                && matches!(stage, Some(Stage::Requested | Stage::Creating))
                && may_run_twice(view, other)
        })
}

fn name(node: &Node) -> &str {
    node.metadata.name.as_deref().unwrap_or_default()
}

/// With the policy `Never`, the pod only shows whether the node has an image that its status leaves out.
pub fn needs_pull(node: &Node, container: &Container) -> bool {
    container.image_pull_policy.as_deref() == Some("Always")
        || !has_image(node, container.image.as_deref().unwrap_or_default())
}

/// Whether the node's status lists the image.
pub fn has_image(node: &Node, image: &str) -> bool {
    let wanted = short(image);
    let images = node.status.iter().flat_map(|status| status.images.iter().flatten());
    images.flat_map(|image| image.names.iter().flatten()).any(|name| short(name) == wanted)
}

/// An image's name without its defaults, and its digest. With a digest, the tag does not count.
fn short(image: &str) -> (&str, &str) {
    let image = image.trim_start_matches("docker.io/").trim_start_matches("library/");
    let Some((name, digest)) = image.split_once('@') else { return (image.trim_end_matches(":latest"), "") };

    let tagged = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
    (tagged.map_or(name, |(repository, _)| repository), digest)
}

/// A quota may require requests and limits, and zero fits into a full one.
fn no_resources() -> ResourceRequirements {
    let zero: Option<BTreeMap<_, _>> = Some(["cpu", "memory"].map(|name| (name.into(), Quantity("0".into()))).into());
    ResourceRequirements { requests: zero.clone(), limits: zero, claims: None }
}

/// A pod without an owner that pulls the images of these containers. It keeps the template's security settings, so that
/// admission treats both alike.
pub fn manifest(namespace: &str, spec: &PodSpec, node: &str, containers: &[&Container], has_quota: bool) -> Value {
    let container = |container: &&Container| Container {
        name: container.name.clone(),
        image: container.image.clone(),
        image_pull_policy: container.image_pull_policy.clone(),
        security_context: container.security_context.clone(),
        resources: has_quota.then(no_resources),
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

    let metadata = json!({"generateName": NAME_PREFIX, "namespace": namespace});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": value(&spec)})
}

#[cfg(test)]
mod tests {
    use super::short;

    #[test]
    fn a_node_lists_an_image_under_its_full_name() {
        for (wanted, listed, is_same) in [
            ("web", "docker.io/library/web:latest", true),
            ("web:1@sha256:a", "docker.io/library/web@sha256:a", true),
            ("web:1@sha256:a", "docker.io/library/web:1", false),
            ("host:5000/web@sha256:a", "host:5000/other@sha256:a", false),
        ] {
            assert_eq!(short(wanted) == short(listed), is_same, "{wanted} and {listed}");
        }
    }
}
