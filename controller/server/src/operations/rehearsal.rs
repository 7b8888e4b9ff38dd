//! Passes a pod's replacement through admission, before a pod that gets no spare is stopped.
//!
//! A LimitRange, a policy or a webhook may have appeared since the pod started, and the view shows none of their
//! verdicts.

use k8s_openapi::api::core::v1::{PersistentVolumeClaimVolumeSource, PodSpec, Volume};
use skiff_api::kinds;
use skiff_apiserver::{Client, UserInfo};
use skiff_disruption::Obstacle;
use skiff_json::json;
use skiff_objects::messages::Denial;
use skiff_reconcile::moves::Workload;
use skiff_reconcile::{Action, account};
use skiff_view::{Pod, View};
use std::collections::BTreeSet;

/// Why the pod's controller could not create its replacement.
pub async fn rejection(client: &Client, view: &View, pod: &Pod) -> Option<Obstacle> {
    let key = &pod.identity.key;
    let owner = pod.identity.controller()?;
    let template = Workload::of(view, pod)?.template;
    let spec = with_claims(template.spec?, &key.name);

    let api_version = if owner.kind == "ReplicationController" { "v1" } else { "apps/v1" };
    let metadata = json!({
        "generateName": format!("{}-", owner.name),
        "labels": &*pod.labels,
        "annotations": template.metadata.and_then(|metadata| metadata.annotations).unwrap_or_default(),
        "ownerReferences":
            [{"apiVersion": api_version, "kind": owner.kind, "name": owner.name, "uid": owner.uid, "controller": true}],
    });
    let object = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec});

    let creation =
        Action::Create { resource: (*pod.identity.resource).clone(), object: object.clone(), announce: None };
    let controller = UserInfo::service_account("kube-system", account(&owner.kind.to_lowercase(), &creation), "");
    let pods = kinds::by_resource("", "v1", "pods")?;
    let status = client.dry_run_create(controller, &pods, &key.namespace, object).await.err()?;

    // A quota still charges the pod itself, and the cost function has checked the rest.
    let is_over_quota = Denial::of(status.code, &status.message) == Some(Denial::QuotaExceeded);
    let is_verdict = matches!(status.code, 400 | 403 | 422 | 500) && !is_over_quota;
    is_verdict.then(|| Obstacle::Rejected(status.message.clone()))
}

/// Adds the volumes that a StatefulSet derives from its claim templates.
fn with_claims(mut spec: PodSpec, pod: &str) -> PodSpec {
    let mut names = BTreeSet::new();
    for container in spec.containers.iter().chain(spec.init_containers.iter().flatten()) {
        names.extend(container.volume_mounts.iter().flatten().map(|mount| mount.name.clone()));
        names.extend(container.volume_devices.iter().flatten().map(|device| device.name.clone()));
    }
    for volume in spec.volumes.iter().flatten() {
        names.remove(&volume.name);
    }

    for name in names {
        let claim = PersistentVolumeClaimVolumeSource { claim_name: format!("{name}-{pod}"), read_only: None };
        spec.volumes.get_or_insert_default().push(Volume {
            name,
            persistent_volume_claim: Some(claim),
            ..Volume::default()
        });
    }
    spec
}
