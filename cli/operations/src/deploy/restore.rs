//! Carries out what [`undo`](super::undo) has decided for one object of a rollback.

use super::target::Target;
use super::undo::{
    Claim, ClaimsAtRisk, Deletion, Entry, RETENTION, Undo, claims_at_risk, job_to_resume, plan_deletion, plan_undo,
};
use super::wait::Waiter;
use crate::connection::encode;
use crate::errors::is_missing;
use crate::polling::Poller;
use anyhow::{bail, ensure};
use skiff_client::Api;
use skiff_json::{Value, json};
use skiff_reconcile::deploy::edits;
use skiff_types::meta;
use std::time::Duration;

const MERGE: &str = "application/merge-patch+json";
/// Longer than the default grace period, whatever the deploy's timeout.
const DELETION_TIMEOUT_MIN: Duration = Duration::from_secs(120);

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
    let live = target.read(api).await?;

    match plan_undo(entry, live.as_ref(), keeps_data) {
        Undo::Nothing => Ok(Outcome::Unchanged),
        Undo::Keep => Ok(Outcome::Kept),
        Undo::Delete { live } => delete(waiter, target, live).await,
        Undo::ReplaceJob { before, live } => restore_job(waiter, target, before, live).await,
        Undo::Create { before } => create(api, target, before.clone(), before).await,
        Undo::Recreate { before, live, is_immutable } => {
            if is_immutable {
                delete(waiter, target, live).await?;
            }
            wait_until_gone(waiter, target).await?;
            create(api, target, before.clone(), before).await
        }
        Undo::Update { before, next } => {
            if next["spec"][RETENTION] != before["spec"][RETENTION] {
                waiter.show(&format!("warning: {} gets whenScaled: Retain, so that its new PVCs stay", target.label));
            }
            api.put(&target.path, &next).await?;
            restore_owners(api, target, before).await
        }
    }
}

async fn create(api: &Api, target: &Target, mut object: Value, before: &Value) -> anyhow::Result<Outcome> {
    for key in ["uid", "resourceVersion", "managedFields"] {
        meta::unset(&mut object, key);
    }

    api.post(target.collection(), &object).await?;
    restore_owners(api, target, before).await
}

/// The rollback's write took ownership of the restored fields, so the next apply could not remove them.
async fn restore_owners(api: &Api, target: &Target, before: &Value) -> anyhow::Result<Outcome> {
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
    match job_to_resume(before) {
        Some(job) => create(waiter.api, target, job, before).await,
        None => Ok(outcome),
    }
}

async fn read_claims_at_risk(api: &Api, target: &Target) -> anyhow::Result<Vec<Claim>> {
    let path = match claims_at_risk(target) {
        ClaimsAtRisk::None => return Ok(Vec::new()),
        ClaimsAtRisk::InCluster => "/api/v1/persistentvolumeclaims".to_owned(),
        ClaimsAtRisk::InNamespace(name) => format!("/api/v1/namespaces/{}/persistentvolumeclaims", encode(name)),
    };

    let list = api.get(&path).await?;
    Ok(meta::list_at(&list, &["items"]).iter().map(Claim::read).collect())
}

async fn delete(waiter: &Waiter<'_>, target: &Target, live: &Value) -> anyhow::Result<Outcome> {
    let api = waiter.api;
    if target.kind.is("StatefulSet") && live["spec"][RETENTION]["whenDeleted"] == "Delete" {
        api.patch(&target.path, MERGE, &json!({"spec": {RETENTION: {"whenDeleted": "Retain"}}})).await?;
    }

    let claims = read_claims_at_risk(api, target).await?;
    match plan_deletion(&target.kind, live, &claims) {
        Deletion::Proceed => {}
        Deletion::Keep => return Ok(Outcome::Kept),
        // The caller retries.
        Deletion::AwaitRelease(claim) => bail!("it still owns the PVC {claim}"),
    }

    let policy = if target.is_workload() { "Foreground" } else { "Background" };
    let options = json!({"propagationPolicy": policy, "preconditions": {"uid": meta::uid(live)}});
    match api.delete(&target.path, &options).await {
        Err(error) if !is_missing(&error) => return Err(error),
        _ if target.is_workload() || target.kind.is("Namespace") => wait_until_gone(waiter, target).await?,
        _ => {}
    }
    Ok(Outcome::Deleted)
}

async fn wait_until_gone(waiter: &Waiter<'_>, target: &Target) -> anyhow::Result<()> {
    let poller = Poller::new(Duration::from_millis(100), waiter.timeout.max(DELETION_TIMEOUT_MIN));
    let live = poller.watch(|| target.read(waiter.api), Option::is_none).await?;
    ensure!(live.is_none(), "it is still terminating");
    Ok(())
}
