//! A CronJob's Jobs: tracks active and finished ones, and enforces the history limits.

use crate::action::{Action, Plan};
use crate::clock::is_from_future;
use crate::parent::Parent;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{CronJobSpec, CronJobStatus, JobStatus};
use k8s_openapi::api::core::v1::ObjectReference;
use skiff_types::meta::parse_time;
use skiff_view::{Identity, Resource, View};
use std::sync::Arc;

/// Job annotation with its scheduled time.
pub(super) const SCHEDULED: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

pub(super) fn jobs() -> Resource {
    Resource::new("batch", "v1", "jobs")
}

/// A Job of a CronJob.
#[derive(Debug)]
pub struct ChildJob {
    identity: Arc<Identity>,
    started: Option<Timestamp>,
    /// Its scheduled time.
    scheduled: Option<Timestamp>,
    /// The finish time and result, or None while it runs.
    pub ended: Option<(Timestamp, JobResult)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobResult {
    Complete,
    Failed,
}

fn job_result(status: &JobStatus) -> Option<(Timestamp, JobResult)> {
    let terminal = status
        .conditions
        .iter()
        .flatten()
        .find(|condition| condition.status == "True" && matches!(&*condition.type_, "Complete" | "Failed"))?;
    let finished_at = status
        .completion_time
        .as_ref()
        .or(terminal.last_transition_time.as_ref())
        .map_or(Timestamp::UNIX_EPOCH, |time| time.0);
    Some((finished_at, if terminal.type_ == "Complete" { JobResult::Complete } else { JobResult::Failed }))
}

/// The CronJob's Jobs, oldest first. Times from a clock that was ahead count as unknown, and thus as the oldest.
pub fn children(view: &View, parent: Parent<'_>, now: Timestamp) -> Vec<ChildJob> {
    let controlled = view
        .dependents(parent.uid())
        .filter(|identity| identity.controller().is_some_and(|owner| owner.uid == parent.uid()));
    let read = |identity: &Arc<Identity>| {
        let job = view.jobs.get(&identity.key)?.read();
        let created = job.metadata.creation_timestamp.map(|time| time.0);
        let scheduled =
            job.metadata.annotations.as_ref().and_then(|annotations| parse_time(annotations.get(SCHEDULED)?));
        let status = job.status.unwrap_or_default();
        let started = status.start_time.as_ref().map(|time| time.0).or(created);
        let [started, scheduled] = [started, scheduled].map(|time| time.filter(|time| !is_from_future(*time, now)));
        Some(ChildJob { identity: identity.clone(), started, scheduled, ended: job_result(&status) })
    };

    let mut children: Vec<_> = controlled.filter_map(read).collect();
    children.sort_by(|a, b| (a.started, &a.identity.key).cmp(&(b.started, &b.identity.key)));
    children
}

/// Updates the status from the Jobs. Returns events for those that finished or went missing.
pub fn update_status(
    parent: Parent<'_>,
    children: &[ChildJob],
    status: &mut CronJobStatus,
    now: Timestamp,
) -> Vec<Action> {
    let mut events = Vec::new();
    let previous_active = status.active.take().unwrap_or_default();
    for entry in &previous_active {
        let child = children.iter().find(|child| entry.uid.as_deref() == Some(&child.identity.uid));
        let name = entry.name.as_deref().unwrap_or_default();
        match child.map(|child| child.ended) {
            Some(Some((_, result))) => {
                events
                    .push(parent.event("SawCompletedJob", format!("Saw completed job: {name}, condition: {result:?}")));
            }
            Some(None) => {}
            None => events.push(parent.event("MissingJob", format!("Active job went missing: {name}"))),
        }
    }

    let running = children.iter().filter(|child| child.ended.is_none() && !child.identity.deleting);
    let active: Vec<_> = running.map(|child| reference(&child.identity, &previous_active)).collect();
    status.active = Some(active).filter(|active| !active.is_empty());

    let scheduled = children.iter().filter_map(|child| child.scheduled).max();
    if scheduled > status.last_schedule_time.as_ref().map(|time| time.0) {
        status.last_schedule_time = scheduled.map(crate::action::time);
    }

    let successes =
        children.iter().filter_map(|child| child.ended.filter(|(_, result)| *result == JobResult::Complete));
    let last_success =
        successes.map(|(finished_at, _)| finished_at).filter(|finished_at| !is_from_future(*finished_at, now)).max();
    status.last_successful_time.take_if(|time| is_from_future(time.0, now));
    if last_success > status.last_successful_time.as_ref().map(|time| time.0) {
        status.last_successful_time = last_success.map(crate::action::time);
    }
    events
}

/// Reuses an existing reference, which has the resourceVersion from when the Job was first seen.
fn reference(job: &Identity, previous_active: &[ObjectReference]) -> ObjectReference {
    let existing = previous_active.iter().find(|entry| entry.uid.as_deref() == Some(&job.uid));
    existing.cloned().unwrap_or_else(|| ObjectReference {
        api_version: Some("batch/v1".into()),
        kind: Some("Job".into()),
        name: Some(job.key.name.clone()),
        namespace: Some(job.key.namespace.clone()),
        resource_version: Some(job.resource_version.clone()),
        uid: Some(job.uid.clone()),
        ..Default::default()
    })
}

/// Deletes the oldest finished Jobs beyond the history limits.
pub fn prune(parent: Parent<'_>, spec: &CronJobSpec, children: &[ChildJob], plan: &mut Plan) {
    let limits = [
        (JobResult::Complete, spec.successful_jobs_history_limit.unwrap_or(3)),
        (JobResult::Failed, spec.failed_jobs_history_limit.unwrap_or(1)),
    ];
    for (result, limit) in limits {
        let ended = children.iter().filter(|child| child.ended.is_some_and(|(_, ended)| ended == result));
        let ended: Vec<_> = ended.filter(|child| !child.identity.deleting).collect();
        let excess = ended.len().saturating_sub(usize::try_from(limit).unwrap_or(0));
        for child in ended.into_iter().take(excess) {
            delete(parent, child, plan);
        }
    }
}

/// Deletes a Job with its pods and records an event.
pub fn delete(parent: Parent<'_>, child: &ChildJob, plan: &mut Plan) {
    plan.push(Action::Delete {
        resource: jobs(),
        key: (*child.identity.key).clone(),
        uid: child.identity.uid.clone(),
        resource_version: None,
        propagation: Some("Background"),
        grace_seconds: None,
    });
    plan.push(parent.event("SuccessfulDelete", format!("Deleted job {}", child.identity.key.name)));
}
