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
fn scale_of(namespace: &str, of: &CrossVersionObjectReference) -> HpaQuery {
    let api_version = of.api_version.clone().unwrap_or_default();
    let of = Reference { api_version, kind: of.kind.clone(), name: of.name.clone() };
    HpaQuery { namespace: namespace.to_owned(), target: QueryTarget::Scale { of } }
}

/// The query for a target's scale. None for built-in kinds, which are read from the view.
pub fn scale_query(namespace: &str, of: &CrossVersionObjectReference) -> Option<HpaQuery> {
    let (group, _) = split_api_version(of.api_version.as_deref().unwrap_or_default());
    let is_known = matches!(
        (group, of.kind.as_str()),
        ("apps", "Deployment" | "StatefulSet" | "ReplicaSet") | ("", "ReplicationController")
    );
    (!is_known).then(|| scale_of(namespace, of))
}

/// A scalable object with its replica count and pod selector.
type Scalable = (Arc<Identity>, i32, LabelSelector);

/// Resolves an HPA's `scaleTargetRef`.
fn locate(
    view: &View,
    usage: &ClusterUsage,
    namespace: &str,
    of: &CrossVersionObjectReference,
) -> Result<Scalable, String> {
    let key = Key::new(namespace, &of.name);
    let (group, _) = split_api_version(of.api_version.as_deref().unwrap_or_default());
    let selector = |typed: &Value| LabelSelector::from_json(typed).unwrap_or_else(|_| LabelSelector::nothing());

    let (plural, found) = match (group, of.kind.as_str()) {
        ("apps", "Deployment") => {
            let spec = view.deployments.get(&key).and_then(|it| it.spec.as_ref());
            ("deployments", spec.map(|spec| (spec.replicas.unwrap_or(1), owned::selector(&spec.selector))))
        }
        ("apps", "StatefulSet") => {
            let spec = view.stateful_sets.get(&key).and_then(|it| it.spec.as_ref());
            ("statefulsets", spec.map(|spec| (spec.replicas.unwrap_or(1), owned::selector(&spec.selector))))
        }
        ("apps", "ReplicaSet") => {
            ("replicasets", view.replica_sets.get(&key).map(|it| (it.replicas, it.selector.clone())))
        }
        ("", "ReplicationController") => {
            let spec = view.replication_controllers.get(&key).and_then(|it| it.spec.as_ref());
            let labels = |spec: &k8s_openapi::api::core::v1::ReplicationControllerSpec| {
                selector(&json!({"matchLabels": spec.selector}))
            };
            ("replicationcontrollers", spec.map(|spec| (spec.replicas.unwrap_or(1), labels(spec))))
        }
        _ => return locate_custom(view, usage, namespace, of),
    };

    let resource = Resource::new(group, "v1", plural);
    let identity = view.identity_at(&resource, &key).cloned();
    let Some(((replicas, selector), identity)) = found.zip(identity) else {
        let of_group = if group.is_empty() { String::new() } else { format!(".{group}") };
        return Err(format!("{plural}/scale{of_group} {:?} not found", of.name));
    };
    Ok((identity, replicas, selector))
}

/// Resolves a custom resource target from its `scale` query result.
fn locate_custom(
    view: &View,
    usage: &ClusterUsage,
    namespace: &str,
    of: &CrossVersionObjectReference,
) -> Result<Scalable, String> {
    let what = || format!("{} {:?}", of.kind, of.name);
    let Some(Ok(QueryResponse::Scale { replicas, selector, resource })) = usage.query_result(&scale_of(namespace, of))
    else {
        let why =
            usage.query_result(&scale_of(namespace, of)).and_then(Result::err).unwrap_or("it has no scale subresource");
        return Err(format!("failed to get the scale of {}: {why}", what()));
    };

    let identity = view.identity_at(resource, &Key::new(namespace, &of.name)).cloned();
    let identity = identity.ok_or_else(|| format!("{} not found", what()))?;

    if selector.is_empty() {
        return Err(format!("the HPA target's scale is missing a selector: {}", what()));
    }
    let selector =
        LabelSelector::parse(selector).map_err(|error| format!("invalid selector in {}: {error}", what()))?;
    Ok((identity, *replicas, selector))
}

impl Target {
    /// # Errors
    /// The target cannot be resolved. The message matches that of a `scale` request.
    pub fn find(
        view: &View,
        usage: &ClusterUsage,
        namespace: &str,
        of: &CrossVersionObjectReference,
    ) -> Result<Target, String> {
        let (identity, replicas, selector) = locate(view, usage, namespace, of)?;
        let pods = view.pods.namespace(&identity.key.namespace).map(|(_, pod)| pod);
        let pods = pods::one_per_replica(pods.filter(|pod| owned::matches(&selector, Some(&pod.labels))).cloned());
        Ok(Target { identity, replicas, selector, pods })
    }

    /// The HPAs that scale any of its pods, including `own`.
    pub fn scaled_by<'v>(&self, view: &'v View, usage: &ClusterUsage, own: &str) -> Vec<&'v str> {
        let is_here = |of: &CrossVersionObjectReference| {
            locate(view, usage, self.namespace(), of).is_ok_and(|(other, _, selector)| {
                other.uid == self.identity.uid
                    || self.pods.iter().any(|pod| owned::matches(&selector, Some(&pod.labels)))
            })
        };
        let all = view.autoscalers.iter().filter(|(key, _)| key.namespace == self.namespace());
        let living = all.filter(|(_, other)| other.metadata.deletion_timestamp.is_none());
        let here = living.filter(|(key, other)| key.name == own || is_here(&other.spec.scale_target_ref));
        here.map(|(key, _)| key.name.as_str()).collect()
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
