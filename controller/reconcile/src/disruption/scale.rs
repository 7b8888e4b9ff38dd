//! A PDB's expected pod count: the total scale of its pods' owners. Built-in kinds are read from the view, and others
//! from their `scale` subresource.
//!
//! Source of the rules: Kubernetes documentation, "Specifying a Disruption Budget for your Application", "Arbitrary
//! workloads and arbitrary selectors".

use skiff_objects::api_version::split_api_version;
use skiff_objects::hpa_queries::{HpaQuery, QueryResponse, QueryTarget, Reference};
use skiff_objects::usage::ClusterUsage;
use skiff_view::{Owner, Pod, View};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The reason that an owner's scale is unknown.
#[derive(Debug, PartialEq)]
pub enum ScaleError {
    /// The query is pending.
    Pending,
    /// The owner has no scale, for this reason.
    Unavailable(String),
}

/// The query for the scale of a pod's owner. None for built-in kinds, which are read from the view.
pub fn query(owner: &Owner, pod: &Pod) -> Option<HpaQuery> {
    let (group, _) = split_api_version(&owner.api_version);
    let is_built_in =
        matches!((group, &*owner.kind), ("apps", "ReplicaSet" | "StatefulSet") | ("", "ReplicationController"));
    let reference =
        || Reference { api_version: owner.api_version.clone(), kind: owner.kind.clone(), name: owner.name.clone() };
    (!is_built_in).then(|| HpaQuery {
        namespace: pod.identity.key.namespace.clone(),
        target: QueryTarget::Scale { of: reference() },
    })
}

/// The total desired replicas of these pods' owners. A pod without an owner counts as one.
///
/// # Errors
/// An owner's scale is unknown.
pub fn of(view: &View, usage: &ClusterUsage, pods: &[Arc<Pod>]) -> Result<i32, ScaleError> {
    let mut sizes = BTreeMap::new();
    let mut unowned = 0_i32;
    for pod in pods {
        let Some(owner) = pod.identity.controller() else {
            unowned += 1;
            continue;
        };

        let owner_scale = match query(owner, pod) {
            Some(scale_query) => Some((owner.uid.clone(), queried_scale(usage, owner, &scale_query)?)),
            None => size(view, owner),
        };

        match owner_scale {
            Some((uid, size)) => {
                sizes.insert(uid, size);
            }
            None => unowned += 1,
        }
    }
    Ok(sizes.values().fold(unowned, |sum: i32, size| sum.saturating_add(*size)))
}

fn queried_scale(usage: &ClusterUsage, owner: &Owner, query: &HpaQuery) -> Result<i32, ScaleError> {
    match usage.query_result(query) {
        None => Err(ScaleError::Pending),
        Some(Ok(QueryResponse::Scale { replicas, .. })) => Ok(*replicas),
        Some(result) => {
            let cause = result.err().unwrap_or("it has no scale subresource");
            Err(ScaleError::Unavailable(format!("failed to get the scale of {} {:?}: {cause}", owner.kind, owner.name)))
        }
    }
}

/// The UID and desired replicas of a built-in owner, or None if it is gone.
fn size(view: &View, owner: &Owner) -> Option<(String, i32)> {
    let identity = view.identity(&owner.uid)?;
    let size = match &*owner.kind {
        "ReplicaSet" => {
            let set = view.replica_sets.get(&identity.key)?;
            // A Deployment's ReplicaSets change during a rollout, so use the Deployment's scale.
            let deployment = identity.controller().filter(|owner| owner.kind == "Deployment");
            if let Some(deployment) = deployment.and_then(|owner| view.deployments.get(&view.identity(&owner.uid)?.key))
            {
                let uid = deployment.metadata.uid.clone().unwrap_or_default();
                return Some((uid, deployment.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1)));
            }
            set.replicas
        }
        "StatefulSet" => view.stateful_sets.get(&identity.key)?.spec.as_ref()?.replicas.unwrap_or(1),
        _ => view.replication_controllers.get(&identity.key)?.spec.as_ref()?.replicas.unwrap_or(1),
    };
    Some((owner.uid.clone(), size))
}
