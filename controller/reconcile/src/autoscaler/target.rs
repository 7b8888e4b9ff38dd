//! An HPA's scale target: its replica count and its pods.

use crate::action::Action;
use crate::{owned, pods};
use k8s_openapi::api::autoscaling::v2::CrossVersionObjectReference;
use skiff_json::{Value, json};
use skiff_objects::api_version::split_api_version;
use skiff_objects::hpa_queries::{HpaQuery, QueryResponse, QueryTarget, Reference};
use skiff_objects::selector::LabelSelector;
use skiff_objects::usage::ClusterUsage;
use skiff_view::{Identity, Key, Pod, Resource, View};
use std::sync::Arc;

pub struct Target {
    identity: Arc<Identity>,
    pub replicas: i32,
    pub selector: LabelSelector,
    pub pods: Vec<Arc<Pod>>,
}

/// The query for the `scale` subresource of an object that the view does not hold in full.
fn scale_of(namespace: &str, target: &CrossVersionObjectReference) -> HpaQuery {
    let api_version = target.api_version.clone().unwrap_or_default();
    let reference = Reference { api_version, kind: target.kind.clone(), name: target.name.clone() };
    HpaQuery { namespace: namespace.to_owned(), target: QueryTarget::Scale { of: reference } }
}

/// The query for a target's scale. None for built-in kinds, which are read from the view.
pub fn scale_query(namespace: &str, target: &CrossVersionObjectReference) -> Option<HpaQuery> {
    let (group, _) = split_api_version(target.api_version.as_deref().unwrap_or_default());
    let is_built_in = matches!(
        (group, target.kind.as_str()),
        ("apps", "Deployment" | "StatefulSet" | "ReplicaSet") | ("", "ReplicationController")
    );
    (!is_built_in).then(|| scale_of(namespace, target))
}

/// A scalable object with its replica count and pod selector.
struct Scalable {
    identity: Arc<Identity>,
    replicas: i32,
    selector: LabelSelector,
}

/// Resolves an HPA's `scaleTargetRef`.
fn locate(
    view: &View,
    usage: &ClusterUsage,
    namespace: &str,
    reference: &CrossVersionObjectReference,
) -> Result<Scalable, String> {
    let key = Key::new(namespace, &reference.name);
    let (group, _) = split_api_version(reference.api_version.as_deref().unwrap_or_default());
    let selector = |typed: &Value| LabelSelector::from_json(typed).unwrap_or_else(|_| LabelSelector::nothing());

    let (plural, scale) = match (group, reference.kind.as_str()) {
        ("apps", "Deployment") => {
            let spec = view.deployments.get(&key).and_then(|deployment| deployment.spec.as_ref());
            ("deployments", spec.map(|spec| (spec.replicas.unwrap_or(1), owned::selector(&spec.selector))))
        }
        ("apps", "StatefulSet") => {
            let spec = view.stateful_sets.get(&key).and_then(|set| set.spec.as_ref());
            ("statefulsets", spec.map(|spec| (spec.replicas.unwrap_or(1), owned::selector(&spec.selector))))
        }
        ("apps", "ReplicaSet") => {
            ("replicasets", view.replica_sets.get(&key).map(|set| (set.replicas, set.selector.clone())))
        }
        ("", "ReplicationController") => {
            let spec = view.replication_controllers.get(&key).and_then(|controller| controller.spec.as_ref());
            let labels = |spec: &k8s_openapi::api::core::v1::ReplicationControllerSpec| {
                selector(&json!({"matchLabels": spec.selector}))
            };
            ("replicationcontrollers", spec.map(|spec| (spec.replicas.unwrap_or(1), labels(spec))))
        }
        _ => return locate_custom(view, usage, namespace, reference),
    };

    let resource = Resource::new(group, "v1", plural);
    let identity = view.identity_at(&resource, &key).cloned();
    let Some(((replicas, selector), identity)) = scale.zip(identity) else {
        let group_suffix = if group.is_empty() { String::new() } else { format!(".{group}") };
        return Err(format!("{plural}/scale{group_suffix} {:?} not found", reference.name));
    };
    Ok(Scalable { identity, replicas, selector })
}

/// Resolves a custom resource target from its `scale` query result.
fn locate_custom(
    view: &View,
    usage: &ClusterUsage,
    namespace: &str,
    reference: &CrossVersionObjectReference,
) -> Result<Scalable, String> {
    let describe = || format!("{} {:?}", reference.kind, reference.name);
    let Some(Ok(QueryResponse::Scale { replicas, selector, resource })) =
        usage.query_result(&scale_of(namespace, reference))
    else {
        let cause = usage
            .query_result(&scale_of(namespace, reference))
            .and_then(Result::err)
            .unwrap_or("it has no scale subresource");
        return Err(format!("failed to get the scale of {}: {cause}", describe()));
    };

    let identity = view.identity_at(resource, &Key::new(namespace, &reference.name)).cloned();
    let identity = identity.ok_or_else(|| format!("{} not found", describe()))?;

    if selector.is_empty() {
        return Err(format!("the HPA target's scale is missing a selector: {}", describe()));
    }
    let selector =
        LabelSelector::parse(selector).map_err(|error| format!("invalid selector in {}: {error}", describe()))?;
    Ok(Scalable { identity, replicas: *replicas, selector })
}

impl Target {
    /// # Errors
    /// The target cannot be resolved. The message matches that of a `scale` request.
    pub fn find(
        view: &View,
        usage: &ClusterUsage,
        namespace: &str,
        reference: &CrossVersionObjectReference,
    ) -> Result<Target, String> {
        let Scalable { identity, replicas, selector } = locate(view, usage, namespace, reference)?;
        let pods = view.pods.namespace(&identity.key.namespace).map(|(_, pod)| pod);
        let pods = pods::one_per_replica(pods.filter(|pod| owned::matches(&selector, Some(&pod.labels))).cloned());
        Ok(Target { identity, replicas, selector, pods })
    }

    /// The HPAs that scale any of its pods, including `own_name`.
    pub fn scaled_by<'v>(&self, view: &'v View, usage: &ClusterUsage, own_name: &str) -> Vec<&'v str> {
        let overlaps = |reference: &CrossVersionObjectReference| {
            locate(view, usage, self.namespace(), reference).is_ok_and(|other| {
                other.identity.uid == self.identity.uid
                    || self.pods.iter().any(|pod| owned::matches(&other.selector, Some(&pod.labels)))
            })
        };
        let autoscalers = view.autoscalers.iter().filter(|(key, _)| key.namespace == self.namespace());
        let active = autoscalers.filter(|(_, other)| other.metadata.deletion_timestamp.is_none());
        let overlapping = active.filter(|(key, other)| key.name == own_name || overlaps(&other.spec.scale_target_ref));
        overlapping.map(|(key, _)| key.name.as_str()).collect()
    }

    pub fn namespace(&self) -> &str {
        &self.identity.key.namespace
    }

    /// The `scale` update that sets the replica count.
    pub fn resize(&self, replicas: i32) -> Action {
        let Identity { resource, key, uid, resource_version, .. } = &*self.identity;
        let scale = json!({
            "apiVersion": "autoscaling/v1",
            "kind": "Scale",
            "metadata": {"name": key.name, "namespace": key.namespace, "uid": uid, "resourceVersion": resource_version},
            "spec": {"replicas": replicas},
        });
        Action::Update { resource: Resource::clone(resource), object: scale, subresource: Some("scale") }
    }
}
