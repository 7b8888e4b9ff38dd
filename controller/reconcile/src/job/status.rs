//! Writes a Job's status: its counts and conditions.

use super::conditions::{COMPLETE, FAILED, SUSPENDED};
use super::count::Tally;
use super::verdict::Verdict;
use super::{JOBS, JobState};
use crate::action::{Action, Context, Plan, time, value};
use crate::replica_failure::FAILURE;
use k8s_openapi::api::batch::v1::{Job, JobCondition, JobStatus};
use skiff_view::Pod;

impl JobState<'_> {
    pub fn write_status(
        &self,
        context: &Context<'_>,
        tally: &Tally,
        verdict: Option<Verdict>,
        active: i32,
        plan: &mut Plan,
    ) {
        let count = |predicate: &dyn Fn(&Pod) -> bool| {
            i32::try_from(self.pods.iter().filter(|pod| predicate(pod)).count()).unwrap_or(i32::MAX)
        };
        let non_zero = |count: i32| Some(count).filter(|count| *count != 0);
        let text = |text: String| Some(text).filter(|text| !text.is_empty());
        let terminating = count(&|pod| pod.is_deleting() && !pod.is_finished());

        let mut new = JobStatus {
            active: non_zero(active),
            completed_indexes: text(tally.completed.to_string()).filter(|_| self.is_indexed()),
            completion_time: None,
            conditions: self.status.conditions.clone(),
            failed: non_zero(tally.failed),
            failed_indexes: text(tally.failed_indexes.to_string())
                .or_else(|| self.spec.backoff_limit_per_index.map(|_| String::new())),
            ready: Some(count(&|pod| pod.is_ready() && !pod.is_deleting() && !pod.is_finished()).min(active)),
            start_time: self.status.start_time.clone(),
            succeeded: non_zero(tally.succeeded),
            terminating: Some(terminating),
            uncounted_terminated_pods: Some(tally.uncounted.clone()),
        };

        let needs_more_pods = active < self.wanted(tally, verdict.is_some());
        // Events are recorded after the status update.
        let mut events = Vec::new();
        if verdict.is_none() {
            self.set_suspension(context, &mut new, &mut events);
        }

        let is_running = active > 0 || terminating > 0 || self.pods.iter().any(|pod| !pod.is_finished());
        if let Some(verdict) = verdict {
            let is_final = !is_running && tally.is_settled() && tally.held.is_empty();
            self.set_verdict(context, &mut new, &verdict, is_final, &mut events);
        }

        if let Some(conditions) = &mut new.conditions {
            conditions.retain(|condition| condition.type_ != FAILURE || needs_more_pods);
        }
        new.conditions = new.conditions.filter(|conditions| !conditions.is_empty());

        if new != self.status {
            let object = Job { status: Some(new), ..self.job.clone() };
            plan.push(Action::Update {
                resource: JOBS.resource(),
                object: value(&object),
                subresource: Some("status"),
            });
        }
        plan.actions.extend(events);
    }

    fn set_suspension(&self, context: &Context<'_>, new: &mut JobStatus, events: &mut Vec<Action>) {
        if self.is_suspended() {
            let is_changed = set_condition(context, new, SUSPENDED, "True", "JobSuspended", "Job suspended");
            if is_changed {
                events.push(self.parent.event(SUSPENDED, "Job suspended".into()));
            }
            // The start time resets on resume. While it is unset, the scheduling directives can be changed.
            new.start_time = None;
            return;
        }

        let was_suspended = new.conditions.iter().flatten().any(|condition| condition.type_ == SUSPENDED);
        let is_resumed = was_suspended && set_condition(context, new, SUSPENDED, "False", "JobResumed", "Job resumed");
        if is_resumed {
            events.push(self.parent.event("Resumed", "Job resumed".into()));
            new.start_time = None;
        }
        new.start_time.get_or_insert_with(|| time(context.now));
    }

    fn set_verdict(
        &self,
        context: &Context<'_>,
        new: &mut JobStatus,
        verdict: &Verdict,
        is_final: bool,
        events: &mut Vec<Action>,
    ) {
        let [interim, terminal] = if verdict.is_success { COMPLETE } else { FAILED };
        let Verdict { reason, message, .. } = verdict;
        set_condition(context, new, interim, "True", reason, message);
        if !is_final {
            return;
        }

        let is_changed = set_condition(context, new, terminal, "True", reason, message);
        if !is_changed {
            return;
        }

        if verdict.is_success {
            new.completion_time = Some(time(context.now));
            events.push(self.parent.event("Completed", "Job completed".into()));
        } else {
            events.push(self.parent.warning(event_reason(reason), message.into()));
        }
    }
}

/// Sets a condition. Returns true if it changed.
fn set_condition(
    context: &Context<'_>,
    status: &mut JobStatus,
    kind: &str,
    state: &str,
    reason: &str,
    message: &str,
) -> bool {
    let conditions = status.conditions.get_or_insert_default();
    if conditions.iter().any(|condition| condition.type_ == kind && condition.status == state) {
        return false;
    }

    conditions.retain(|condition| condition.type_ != kind);
    conditions.push(JobCondition {
        last_probe_time: Some(time(context.now)),
        last_transition_time: Some(time(context.now)),
        message: Some(message.into()),
        reason: Some(reason.into()),
        status: state.into(),
        type_: kind.into(),
    });
    true
}

/// The event reason for a failed Job.
fn event_reason(reason: &str) -> &'static str {
    const KNOWN: [&str; 5] =
        ["PodFailurePolicy", "DeadlineExceeded", "MaxFailedIndexesExceeded", "FailedIndexes", "BackoffLimitExceeded"];
    KNOWN.iter().find(|known| **known == reason).copied().unwrap_or("Failed")
}
