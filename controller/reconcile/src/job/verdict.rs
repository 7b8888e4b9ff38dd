//! Decides whether a Job has succeeded or failed.
//!
//! The verdict is first recorded as an interim condition (`FailureTarget` or `SuccessCriteriaMet`), and the running
//! pods are terminated. It becomes final once they have stopped.

use super::JobState;
use super::conditions::{COMPLETE, FAILED, SUSPENDED, true_condition};
use super::count::Tally;
use super::indexes::Indexes;
use crate::action::{Context, Plan};
use crate::clock::after;
use jiff::SignedDuration;
use skiff_view::Pod;

/// A Job's outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    pub is_success: bool,
    pub reason: String,
    pub message: String,
}

pub fn decide(context: &Context<'_>, job: &JobState<'_>, tally: &Tally, plan: &mut Plan) -> Option<Verdict> {
    let recorded = |[interim, _]: [&str; 2], is_success| {
        let condition = true_condition(&job.status, interim)?;
        let text = |text: &Option<String>| text.clone().unwrap_or_default();
        Some(Verdict { is_success, reason: text(&condition.reason), message: text(&condition.message) })
    };
    recorded(FAILED, false)
        .or_else(|| recorded(COMPLETE, true))
        .or_else(|| failure(context, job, tally, plan).map(|(reason, message)| verdict(false, reason, message)))
        .or_else(|| success(job, tally).map(|(reason, message)| verdict(true, reason, message)))
}

fn verdict(is_success: bool, reason: &str, message: String) -> Verdict {
    Verdict { is_success, reason: reason.into(), message }
}

type Cause = (&'static str, String);

fn failure(context: &Context<'_>, job: &JobState<'_>, tally: &Tally, plan: &mut Plan) -> Option<Cause> {
    if let Some(message) = &tally.fatal {
        return Some(("PodFailurePolicy", message.clone()));
    }

    let limit = job.spec.backoff_limit.unwrap_or(if job.spec.backoff_limit_per_index.is_some() { i32::MAX } else { 6 });
    let restarts =
        || job.pods.iter().filter(|pod| restarts_in_place(job, pod)).map(|pod| pod.all_restarts).sum::<i32>();
    if tally.all_failed() > limit || restarts() >= limit.max(1) && limit < i32::MAX {
        return Some(("BackoffLimitExceeded", "Job has reached the specified backoff limit".into()));
    }

    // The deadline restarts after a suspension.
    let is_running = !job.is_suspended() && true_condition(&job.status, SUSPENDED).is_none();
    let started_at = job.status.start_time.as_ref().map(|time| time.0).filter(|_| is_running);
    if let (Some(started_at), Some(seconds)) = (started_at, job.spec.active_deadline_seconds) {
        let deadline = after(started_at, SignedDuration::from_secs(seconds));
        if deadline <= context.now {
            return Some(("DeadlineExceeded", "Job was active longer than specified deadline".into()));
        }
        plan.requeue_at(deadline);
    }

    let failed = tally.failed_indexes.len();
    if job.spec.max_failed_indexes.is_some_and(|max_failed| failed > max_failed) {
        let message = "Job has exceeded the specified maximal number of failed indexes";
        return Some(("MaxFailedIndexesExceeded", message.into()));
    }
    let are_all_indexes_done = failed > 0 && tally.completed.len().saturating_add(failed) >= job.completions();
    are_all_indexes_done.then(|| ("FailedIndexes", "Job has failed indexes".into()))
}

/// Whether the pod's containers restart in place (`OnFailure`).
fn restarts_in_place(job: &JobState<'_>, pod: &Pod) -> bool {
    let policy = job.spec.template.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref());
    policy == Some("OnFailure") && matches!(&*pod.phase, "Running" | "Pending")
}

fn success(job: &JobState<'_>, tally: &Tally) -> Option<Cause> {
    let rules = job.spec.success_policy.iter().flat_map(|policy| &policy.rules);
    for (index, rule) in rules.enumerate() {
        let required_indexes = rule.succeeded_indexes.as_ref().map(|text| Indexes::parse(text, job.completions()));
        let (succeeded, required) = match &required_indexes {
            Some(required_indexes) => (tally.completed.common(required_indexes), required_indexes.len()),
            None => (tally.completed.len(), job.completions()),
        };
        if succeeded >= rule.succeeded_count.unwrap_or(required) {
            return Some(("SuccessPolicy", format!("Matched rules at index {index}")));
        }
    }

    let succeeded = tally.all_succeeded();
    let is_complete = match job.spec.completions {
        Some(required) => succeeded >= required,
        // A work queue: the first success means that the queue is empty, and the running pods finish their items.
        None => succeeded > 0 && !job.pods.iter().any(|pod| !pod.is_finished()),
    };
    is_complete.then(|| ("CompletionsReached", "Reached expected number of succeeded pods".into()))
}
