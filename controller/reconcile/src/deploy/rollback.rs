//! Decides to which revision a failed rollout returns.
//!
//! A revision that has finished its rollout, or was the target of a rollback, is accepted. An accepted revision is
//! never rolled back, so a later outage changes no template and rollbacks cannot loop.
//!
//! A rollback reverts the template in the spec, unless its owner would not notice that or would apply it again. Then
//! the spec stays, and the controllers run the target revision in its place.

use super::rollout::{Rollout, TEMPLATE_HASH, awaited_ports, is_true, revision_number};
use super::{Problem, cause, ownership, reload};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use skiff_json::{Value, json};
pub use skiff_objects::rollback::ON_FAILURE as ANNOTATION;
use skiff_objects::rollback::Rollback;
use skiff_objects::state_annotations::{ACCEPTED_REVISION, FAILED_REVISION, ROLLBACK};
use skiff_types::meta;

pub const FIELD_MANAGER: &str = "skiff-rollback";
/// The field manager of `skiff apply`.
const CLI_MANAGER: &str = "skiff";
const HELM_RELEASE: &str = "meta.helm.sh/release-name";
/// When a workload opts in, a revision older than this is not a rollout in progress.
const RECENT_SECONDS: i64 = 900;

/// Whether the current revision can still be rolled back.
pub fn is_on_trial(rollout: Rollout<'_>) -> bool {
    let accepted = ACCEPTED_REVISION.get(rollout.workload);
    let rollback = Rollback::of(rollout.workload).filter(|rollback| rollback.keeps_template);
    let decided = [accepted, rollback.as_ref().map(|rollback| rollback.failed.as_str())];

    rollout.is_observed()
        && rollout.hold().is_none()
        && rollout.workload["spec"]["replicas"] != 0
        && rollout.history().first().is_some_and(|current| !decided.contains(&Some(meta::name(current))))
}

/// Whether the template is that of a rollback's target, although the status counts no pod as updated.
pub fn is_reverted(metadata: &ObjectMeta) -> bool {
    Rollback::in_metadata(metadata).is_some_and(|rollback| !rollback.keeps_template)
}

/// The workload with its current revision accepted.
pub fn accept(rollout: Rollout<'_>) -> Option<Value> {
    let mut next = rollout.workload.clone();
    ACCEPTED_REVISION.set(&mut next, meta::name(rollout.history().first()?));
    FAILED_REVISION.remove(&mut next);
    ROLLBACK.remove(&mut next);
    Some(next)
}

/// The name of the workload's Helm release, while its spec keeps a failed template.
pub fn failed_helm_release(workload: &Value) -> Option<&str> {
    meta::annotation(workload, HELM_RELEASE)
        .filter(|_| Rollback::of(workload).is_some_and(|found| found.keeps_template))
}

/// The workload with its failed template on trial again.
pub fn retry(workload: &Value) -> Value {
    let mut next = workload.clone();
    ROLLBACK.remove(&mut next);
    next
}

/// Whether the failed template stays in the spec.
///
/// Helm 3 waits for the pods of whichever template the spec has. A template that fails twice in a row probably comes
/// from a GitOps controller, unless a user has run `skiff apply` again.
fn keeps_template(workload: &Value, failed: &str) -> bool {
    let entries = meta::list_at(workload, &["metadata", "managedFields"]).iter();
    let writers = entries.filter(|entry| !entry["fieldsV1"]["f:spec"]["f:template"].is_null());
    let last_writer = writers.max_by_key(|entry| entry["time"].as_str());
    if last_writer.is_some_and(|entry| entry["manager"] == CLI_MANAGER) {
        return false;
    }

    meta::annotation(workload, HELM_RELEASE).is_some() || FAILED_REVISION.get(workload) == Some(failed)
}

fn template_of(revision: &Value) -> Option<Value> {
    let mut template = revision.get("data").unwrap_or(revision)["spec"]["template"].clone();
    template.as_object_mut()?.shift_remove("$patch");
    if let Some(labels) = template.pointer_mut("/metadata/labels").and_then(Value::as_object_mut) {
        labels.shift_remove(TEMPLATE_HASH);
    }
    Some(template)
}

/// The workload rolled back to its last working revision, if there is one.
pub fn plan(rollout: Rollout<'_>, problem: &Problem, now: Timestamp) -> Option<Value> {
    let history = rollout.history();
    let (current, older) = history.split_first()?;

    let accepted = ACCEPTED_REVISION.get(rollout.workload);
    let is_recent = meta::creation_timestamp(current).is_some_and(|at| now < meta::seconds_after(at, RECENT_SECONDS));

    let serves = |revision| {
        rollout.pods.iter().any(|pod| {
            rollout.is_of_revision(pod, revision) && is_true(pod, "Ready") && awaited_ports(pod, revision).is_none()
        })
    };
    let working = older.iter().find(|revision| Some(meta::name(revision)) == accepted || serves(revision));
    let target = working.or(older.first().filter(|_| accepted.is_none() && is_recent))?;

    let failed = meta::name(current);
    let keeps_template = keeps_template(rollout.workload, failed);
    let mut message =
        cause::shorten(&format!("{} to revision {}: {problem}", cause::ROLLED_BACK, revision_number(target)));

    let mut next = rollout.workload.clone();
    if keeps_template {
        message.push_str("; deploy another template, or retry this one with `kubectl rollout restart`");
    } else {
        next["spec"]["template"] = template_of(target)?;
        cause::set(&mut next, &message);
    }

    let record = Rollback { failed: failed.into(), target: meta::name(target).into(), keeps_template, message };
    ROLLBACK.set(&mut next, &json!(record).to_string());
    FAILED_REVISION.set(&mut next, failed);
    ACCEPTED_REVISION.set(&mut next, meta::name(target));
    Some(next)
}

/// Gives the fields that a rollback wrote to the template's applier, whose next apply could otherwise not remove them.
pub fn return_fields(workload: &Value) -> Option<Value> {
    let mut entries = meta::list_at(workload, &["metadata", "managedFields"]).to_vec();
    let own_entry = entries.iter_mut().find(|entry| entry["manager"] == FIELD_MANAGER)?;
    let mut fields = own_entry["fieldsV1"].as_object_mut()?.shift_remove("f:spec")?;

    let stamp = ["template", "metadata", "annotations", reload::STAMP].map(|name| format!("f:{name}"));
    ownership::remove(&mut fields, &stamp);

    let applier = entries
        .iter_mut()
        .find(|entry| entry["operation"] == "Apply" && !entry["fieldsV1"]["f:spec"]["f:selector"].is_null())?;
    ownership::add(&mut applier["fieldsV1"]["f:spec"], &fields);

    let mut next = workload.clone();
    meta::set(&mut next, "managedFields", entries);
    Some(next)
}
