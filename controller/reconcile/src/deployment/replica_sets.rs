//! A Deployment's ReplicaSets: template matching, creation and naming, revisions, and history cleanup.

use super::family::{annotation, revision};
use super::ports;
use super::rolling::max_surge;
use super::{DESIRED, DeploymentState, MAX, REVISION, event, replicas};
use crate::action::{Action, Plan, value};
use crate::owned::owner_reference;
use crate::replicaset;
use crate::revisions::template_hash;
use k8s_openapi::api::apps::v1::{DeploymentSpec, ReplicaSet, ReplicaSetSpec};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use skiff_failover::listening::EXPECTED_PORTS;
use skiff_view::Key;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Scales a ReplicaSet and annotates it with the Deployment's size, which proportional scaling reads later.
pub(crate) fn scale_to(state: &DeploymentState<'_>, set: &Arc<ReplicaSet>, to: i32, plan: &mut Plan) {
    let from = replicas(set);
    let mut changed = (**set).clone();
    let is_resized = from != to;
    let is_annotated = annotate_size(&mut changed, state);
    if let Some(spec) = &mut changed.spec {
        spec.replicas = Some(to);
    }

    if !is_resized && !is_annotated {
        return;
    }

    plan.push(Action::Update { resource: replicaset::resource(), object: value(&changed), subresource: None });
    if is_resized {
        let direction = if to > from { "up" } else { "down" };
        let name = set.metadata.name.as_deref().unwrap_or_default();
        let message = format!("Scaled {direction} replica set {name} from {from} to {to}");
        plan.push(event(state.deployment, "ScalingReplicaSet", message));
    }
}

const HASH_LABEL: &str = "pod-template-hash";

/// Whether a ReplicaSet has this template, ignoring the `pod-template-hash` label.
pub fn same_template(spec: &DeploymentSpec, set: &ReplicaSet) -> bool {
    let without_hash = |template: &PodTemplateSpec| {
        let mut template = template.clone();
        if let Some(labels) = template.metadata.as_mut().and_then(|metadata| metadata.labels.as_mut()) {
            labels.remove(HASH_LABEL);
        }
        template
    };
    let set_template = set.spec.as_ref().and_then(|spec| spec.template.as_ref());
    set_template.is_some_and(|template| without_hash(template) == without_hash(&spec.template))
}

/// Whether the Deployment's replica count changed since its ReplicaSets were last scaled.
pub fn is_scaling(state: &DeploymentState<'_>) -> bool {
    state.all().filter(|set| replicas(set) > 0).any(|set| {
        annotation(&set.metadata, DESIRED)
            .and_then(|text| text.parse::<i32>().ok())
            .is_some_and(|desired| desired != state.desired_replicas())
    })
}

/// Annotates a ReplicaSet with the Deployment's desired and maximum replicas. Returns true if that changed it.
pub fn annotate_size(set: &mut ReplicaSet, state: &DeploymentState<'_>) -> bool {
    let desired_replicas = state.desired_replicas();
    let size_annotations =
        [(DESIRED, desired_replicas.to_string()), (MAX, desired_replicas.saturating_add(max_surge(state)).to_string())];
    let annotations = set.metadata.annotations.get_or_insert_default();
    let has_changed = size_annotations.iter().any(|(key, value)| annotations.get(*key) != Some(value));
    annotations.extend(size_annotations.into_iter().map(|(key, value)| (key.to_owned(), value)));
    has_changed
}

/// The Deployment annotations that are copied to its ReplicaSets.
fn inherited_annotations(meta: &ObjectMeta) -> BTreeMap<String, String> {
    const NOT_INHERITED: [&str; 6] = [
        EXPECTED_PORTS,
        REVISION,
        DESIRED,
        MAX,
        "kubectl.kubernetes.io/last-applied-configuration",
        "deprecated.deployment.rollback.to",
    ];
    let mut annotations = meta.annotations.clone().unwrap_or_default();
    annotations.retain(|key, _| !NOT_INHERITED.contains(&key.as_str()));
    annotations
}

/// Gives the current template's ReplicaSet the newest revision. Creates it if it is missing and `may_create` is set.
pub fn sync_revision(state: &mut DeploymentState<'_>, may_create: bool, plan: &mut Plan) {
    // The failed revision stays the newest, so that `kubectl rollout undo` leaves it.
    if state.has_failed_template() {
        return;
    }

    let newest_old = state.old.iter().map(|set| revision(&set.metadata)).max().unwrap_or(0);
    let next_revision = newest_old.saturating_add(1);

    if let Some(set) = &state.new {
        let mut changed = (**set).clone();
        let annotations = changed.metadata.annotations.get_or_insert_default();
        let previous_annotations = annotations.clone();
        annotations.extend(inherited_annotations(&state.deployment.metadata));

        let old_revision = revision(&set.metadata);
        if old_revision < next_revision && !skiff_types::bug!("revision_not_raised") {
            if old_revision > 0 {
                // After a rollback, its earlier revisions are recorded for `rollout history`.
                let history = annotations.entry("deployment.kubernetes.io/revision-history".into()).or_default();
                if !history.is_empty() {
                    history.push(',');
                }
                history.push_str(&old_revision.to_string());
            }
            annotations.insert(REVISION.into(), next_revision.to_string());
        }

        let is_changed = *annotations != previous_annotations;
        let new_revision = revision(&changed.metadata);
        if is_changed {
            plan.push(Action::Update { resource: replicaset::resource(), object: value(&changed), subresource: None });
            state.new = Some(Arc::new(changed));
        }
        state.revision = Some(new_revision);
        return;
    }

    if may_create {
        create(state, next_revision, plan);
    }
}

fn create(state: &mut DeploymentState<'_>, next_revision: i64, plan: &mut Plan) {
    let deployment = state.deployment;
    let spec = state.spec;
    let name = deployment.metadata.name.as_deref().unwrap_or_default();
    let collisions = deployment.status.as_ref().and_then(|status| status.collision_count).unwrap_or(0);

    // Skip names that are taken, for example by a set that was orphaned and adopted elsewhere.
    let hashes = (collisions..=i32::MAX).map(|count| template_hash(&spec.template, count));
    let is_free = |hash: &String| !state.taken.contains(&format!("{name}-{hash}"));
    let hash = hashes.into_iter().find(is_free).unwrap_or_default();

    let mut template = spec.template.clone();
    let labels = template.metadata.get_or_insert_default().labels.get_or_insert_default();
    labels.insert(HASH_LABEL.into(), hash.clone());
    let labels = labels.clone();

    let mut selector = spec.selector.clone();
    selector.match_labels.get_or_insert_default().insert(HASH_LABEL.into(), hash.clone());
    let mut annotations = inherited_annotations(&deployment.metadata);
    annotations.insert(REVISION.into(), next_revision.to_string());
    annotations.extend(ports::for_new_version(state).map(|ports| (EXPECTED_PORTS.into(), ports.into())));

    let mut set = ReplicaSet {
        metadata: ObjectMeta {
            name: Some(format!("{name}-{hash}")),
            namespace: deployment.metadata.namespace.clone(),
            labels: Some(labels),
            annotations: Some(annotations),
            owner_references: Some(vec![owner_reference("apps/v1", "Deployment", &deployment.metadata)]),
            ..Default::default()
        },
        spec: Some(ReplicaSetSpec {
            replicas: Some(0),
            min_ready_seconds: spec.min_ready_seconds,
            selector,
            template: Some(template),
        }),
        status: None,
    };
    annotate_size(&mut set, state);

    // Start with as many replicas as the surge allows.
    let initial = super::rolling::new_size(state, 0);
    if let Some(spec) = &mut set.spec {
        spec.replicas = Some(initial);
    }

    let mut object = value(&set);
    if let Some(fields) = object.as_object_mut() {
        fields.remove("status");
    }
    plan.push(Action::Create { resource: replicaset::resource(), object, announce: None });
    if initial > 0 {
        let message = format!("Scaled up replica set {name}-{hash} from 0 to {initial}");
        plan.push(event(deployment, "ScalingReplicaSet", message));
    }
    state.revision = Some(next_revision);
}

/// Deletes empty old ReplicaSets beyond the history limit, oldest revision first.
pub fn clean_up(state: &DeploymentState<'_>, plan: &mut Plan) {
    let history_limit = state.spec.revision_history_limit.unwrap_or(10).max(0) as usize;
    let is_complete = state.new.as_ref().is_some_and(|new| {
        let status = new.status.clone().unwrap_or_default();
        status.available_replicas.unwrap_or(0) >= state.desired_replicas() && replicas(new) == state.desired_replicas()
    });
    if !is_complete || state.has_failed_template() || skiff_types::bug!("history_kept_for_ever") {
        return;
    }

    let is_empty = |set: &&Arc<ReplicaSet>| {
        replicas(set) == 0
            && set.status.as_ref().is_none_or(|status| status.replicas == 0)
            && set.metadata.deletion_timestamp.is_none()
    };
    let mut empty: Vec<_> = state.old.iter().filter(is_empty).collect();
    empty.sort_by_key(|set| revision(&set.metadata));

    let excess = state.old.len().saturating_sub(history_limit);
    for set in empty.into_iter().take(excess) {
        let meta = &set.metadata;
        plan.push(Action::Delete {
            resource: replicaset::resource(),
            key: Key::new(meta.namespace.clone().unwrap_or_default(), meta.name.clone().unwrap_or_default()),
            uid: meta.uid.clone().unwrap_or_default(),
            resource_version: None,
            propagation: Some("Background"),
            grace_seconds: None,
        });
    }
}
