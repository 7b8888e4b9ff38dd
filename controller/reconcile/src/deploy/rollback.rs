//! Decides to which revision a failed rollout returns.
//!
//! A revision that has finished its rollout, or was the target of a rollback, is accepted. An accepted revision is
//! never rolled back, so a later outage changes no template and rollbacks cannot loop.

use super::rollout::{Rollout, TEMPLATE_HASH, is_true, revision_number};
use super::{Problem, cause, ownership, reload};
use jiff::Timestamp;
use skiff_json::Value;
use skiff_types::meta;
use skiff_types::state_annotations::ACCEPTED_REVISION;

/// The annotation with which a workload opts in.
pub const ANNOTATION: &str = "skiff.dev/rollback-on-failure";
pub const FIELD_MANAGER: &str = "skiff-rollback";
/// When a workload opts in, a revision older than this is not a rollout in progress.
const RECENT_SECONDS: i64 = 900;

/// Whether the current revision can still be rolled back.
pub fn is_on_trial(rollout: Rollout<'_>) -> bool {
    let accepted = ACCEPTED_REVISION.get(rollout.workload);
    rollout.is_observed()
        && rollout.hold().is_none()
        && rollout.workload["spec"]["replicas"] != 0
        && rollout.history().first().is_some_and(|current| Some(meta::name(current)) != accepted)
}

/// The workload with its current revision accepted.
pub fn accept(rollout: Rollout<'_>) -> Option<Value> {
    let mut next = rollout.workload.clone();
    ACCEPTED_REVISION.set(&mut next, meta::name(rollout.history().first()?));
    Some(next)
}

/// The workload with its last working template, if there is one.
pub fn plan(rollout: Rollout<'_>, problem: &Problem, now: Timestamp) -> Option<Value> {
    let history = rollout.history();
    let (current, older) = history.split_first()?;

    let accepted = ACCEPTED_REVISION.get(rollout.workload);
    let is_recent = meta::creation_timestamp(current).is_some_and(|at| now < meta::seconds_after(at, RECENT_SECONDS));

    let serves =
        |revision| rollout.pods.iter().any(|pod| rollout.is_of_revision(pod, revision) && is_true(pod, "Ready"));
    let working = older.iter().find(|revision| Some(meta::name(revision)) == accepted || serves(revision));
    let target = working.or(older.first().filter(|_| accepted.is_none() && is_recent))?;

    let mut template = target.get("data").unwrap_or(target)["spec"]["template"].clone();
    template.as_object_mut()?.shift_remove("$patch");
    if let Some(labels) = template.pointer_mut("/metadata/labels").and_then(Value::as_object_mut) {
        labels.shift_remove(TEMPLATE_HASH);
    }

    let mut next = rollout.workload.clone();
    next["spec"]["template"] = template;
    ACCEPTED_REVISION.set(&mut next, meta::name(target));
    cause::set(&mut next, &format!("{} to revision {}: {problem}", cause::ROLLED_BACK, revision_number(target)));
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
