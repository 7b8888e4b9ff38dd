//! Returns one object to its state before a deploy, without deleting a PVC directly or through an owner.

use super::target::Target;
use super::wait::Waiter;
use crate::commands::shared::{encode, is_missing};
use anyhow::ensure;
use skiff_json::{Value, json};
use skiff_reconcile::deploy::edits;
use skiff_types::meta;
use std::time::{Duration, Instant};

const MERGE: &str = "application/merge-patch+json";
const REVISION: &str = "deployment.kubernetes.io/revision";
const RETENTION: &str = "persistentVolumeClaimRetentionPolicy";
/// Longer than the default grace period, whatever the deploy's timeout.
const DELETION_TIMEOUT_MIN: Duration = Duration::from_secs(120);

pub struct Entry {
    pub target: Target,
    /// `None` if the deploy creates the object.
    pub before: Option<Value>,
    pub sets_replicas: bool,
}

pub enum Outcome {
    Unchanged,
    Restored,
    Deleted,
    Kept,
}

/// `keeps_data` is whether the rollback has kept another object.
pub async fn undo(waiter: &Waiter<'_>, entry: &Entry, keeps_data: bool) -> anyhow::Result<Outcome> {
    let api = waiter.api;
    let target = &entry.target;
    let mut live = target.read(api).await?;
    match (target.kind.as_str(), &entry.before, &live) {
        (_, None, None) => return Ok(Outcome::Unchanged),
        ("PersistentVolumeClaim" | "PersistentVolume", ..) => return Ok(Outcome::Kept),
        ("CustomResourceDefinition" | "StorageClass", None, _) if keeps_data => return Ok(Outcome::Kept),
        (_, None, Some(live)) => return delete(waiter, target, live).await,
        ("Job", Some(before), live) if live.as_ref().is_none_or(|live| meta::uid(before) != meta::uid(live)) => {
            return restore_job(waiter, target, before, live.as_ref()).await;
        }
        _ => {}
    }
    let Some(before) = &entry.before else { return Ok(Outcome::Unchanged) };

    if let Some(live) = &live {
        let next = restored(before, live, entry.sets_replicas);
        if next == *live && (!meta::is_being_deleted(live) || meta::is_being_deleted(before)) {
            return Ok(Outcome::Unchanged);
        }
        if next["spec"][RETENTION] != before["spec"][RETENTION] {
            waiter.show(&format!("warning: {} gets whenScaled: Retain, so that its new PVCs stay", target.label));
        }
        if live["immutable"] == true && matches!(target.kind.as_str(), "ConfigMap" | "Secret") {
            delete(waiter, target, live).await?;
        }
    }
    let is_frozen = |live: &Value| live["immutable"] == true && !target.kind.is_empty();
    if live.take_if(|live| meta::is_being_deleted(live) || is_frozen(live)).is_some() {
        wait_until_gone(waiter, target).await?;
    }

    match live {
        Some(live) => api.put(&target.path, &restored(before, &live, entry.sets_replicas)).await?,
        None => {
            let mut object = before.clone();
            ["uid", "resourceVersion", "managedFields"].into_iter().for_each(|key| meta::unset(&mut object, key));
            api.post(target.collection(), &object).await?
        }
    };

    // That write took ownership of the restored fields, so the next apply could not remove them.
    api.patch(&target.path, MERGE, &edits::owners_patch(before)).await?;
    Ok(Outcome::Restored)
}

/// Reverts the replacement or removal of a Job. One that had finished is not created, which would run it again.
async fn restore_job(
    waiter: &Waiter<'_>,
    target: &Target,
    before: &Value,
    live: Option<&Value>,
) -> anyhow::Result<Outcome> {
    let outcome = match live {
        Some(live) => delete(waiter, target, live).await?,
        None => Outcome::Unchanged,
    };
    if before["status"]["active"].as_u64().unwrap_or(0) == 0 && before["spec"]["suspend"] != true {
        return Ok(outcome);
    }

    // The selector and some labels have the UID of the previous Job.
    let mut job = before.clone();
    ["uid", "resourceVersion", "managedFields"].into_iter().for_each(|key| meta::unset(&mut job, key));
    for (pointer, suffix) in [("/spec", "selector"), ("/spec/template/metadata/labels", "controller-uid")] {
        if let Some(fields) = job.pointer_mut(pointer).and_then(Value::as_object_mut) {
            fields.retain(|key, _| !key.as_str().ends_with(suffix));
        }
    }

    waiter.api.post(target.collection(), &job).await?;
    waiter.api.patch(&target.path, MERGE, &edits::owners_patch(before)).await?;
    Ok(Outcome::Restored)
}

/// The previous content, labels and annotations, with what the cluster manages taken from the live object.
fn restored(before: &Value, live: &Value, sets_replicas: bool) -> Value {
    let mut next = before.clone();
    for key in ["apiVersion", "kind", "metadata", "status"] {
        if let Some(value) = live.get(key) {
            next[key] = value.clone();
        }
    }
    for key in ["labels", "annotations"] {
        match before["metadata"].get(key) {
            Some(value) => meta::set(&mut next, key, value.clone()),
            None => meta::unset(&mut next, key),
        }
    }
    if let Some(revision) = meta::annotation(live, REVISION) {
        meta::set_annotation(&mut next, REVISION, revision);
    }

    let replicas = live["spec"]["replicas"].as_u64();
    if let Some(replicas) = replicas.filter(|_| !sets_replicas) {
        next["spec"]["replicas"] = replicas.into();
    }
    if next["spec"][RETENTION]["whenScaled"] == "Delete" && next["spec"]["replicas"].as_u64() < replicas {
        next["spec"][RETENTION]["whenScaled"] = "Retain".into();
    }
    next
}

async fn delete(waiter: &Waiter<'_>, target: &Target, live: &Value) -> anyhow::Result<Outcome> {
    let api = waiter.api;
    let is_namespace = target.kind == "Namespace";
    let releases_claims = target.kind == "StatefulSet" && live["spec"][RETENTION]["whenDeleted"] == "Delete";
    if releases_claims {
        api.patch(&target.path, MERGE, &json!({"spec": {RETENTION: {"whenDeleted": "Retain"}}})).await?;
    }

    if matches!(target.kind.as_str(), "Namespace" | "StatefulSet" | "") {
        let path = match if is_namespace { target.name.as_str() } else { target.namespace.as_str() } {
            "" => "/api/v1/persistentvolumeclaims".to_owned(),
            namespace => format!("/api/v1/namespaces/{}/persistentvolumeclaims", encode(namespace)),
        };
        for claim in meta::list_at(&api.get(&path).await?, &["items"]) {
            let is_owned = meta::owner_references(claim).iter().any(|owner| owner["uid"] == meta::uid(live));
            // The operator of a custom resource may delete the PVCs that it has created, whoever owns them.
            let is_newer = meta::creation_timestamp(claim) >= meta::creation_timestamp(live);
            if is_namespace || (target.kind.is_empty() && (is_owned || is_newer)) {
                return Ok(Outcome::Kept);
            }
            // The caller retries until the StatefulSet's controller has released it.
            ensure!(!is_owned, "it still owns the PVC {}", meta::name(claim));
        }
    }

    let policy = if target.is_workload() { "Foreground" } else { "Background" };
    let options = json!({"propagationPolicy": policy, "preconditions": {"uid": meta::uid(live)}});
    match api.delete(&target.path, &options).await {
        Err(error) if !is_missing(&error) => return Err(error),
        _ if target.is_workload() || is_namespace => wait_until_gone(waiter, target).await?,
        _ => {}
    }
    Ok(Outcome::Deleted)
}

async fn wait_until_gone(waiter: &Waiter<'_>, target: &Target) -> anyhow::Result<()> {
    let begun = Instant::now();
    while target.read(waiter.api).await?.is_some() {
        ensure!(begun.elapsed() < waiter.timeout.max(DELETION_TIMEOUT_MIN), "it is still terminating");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}
