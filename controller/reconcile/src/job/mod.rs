//! Job controller: runs pods until enough have succeeded. Each terminated pod is counted exactly once, even across
//! crashes.
//!
//! Source of the rules: Kubernetes documentation, "Jobs", with its pages on Indexed Jobs, pod failure policies and
//! success policies.
//!
//! | module | responsibility |
//! |---|---|
//! | `count` | counts terminated pods exactly once |
//! | `verdict` | decides whether the Job succeeded or failed |
//! | `conditions` | reads the terminal conditions |
//! | `policy` | evaluates the pod failure policy |
//! | `size` | the number of active pods, and backoff |
//! | `pod` | builds the Job's pods |
//! | `status` | writes the status |
//! | `strays` | removes the finalizer from pods whose Job is gone |

mod conditions;
mod count;
mod indexes;
mod pod;
mod policy;
mod size;
mod status;
mod strays;
#[cfg(test)]
mod tests;
mod verdict;
mod work;

use crate::action::{Action, Context, Plan};
use crate::clock::after;
use crate::owned::{self, matches};
use crate::parent::{Parent, Workload};
use crate::{Controller, Reads, replica_failure};
use count::{Tally, release};
use jiff::SignedDuration;
use skiff_view::{Change, Key, Pod, View};

pub(crate) use strays::Strays;
use work::{INDEX, JobState, TRACKING, index_of};

pub(crate) struct Jobs;

const JOBS: Workload = Workload { group: "batch", plural: "jobs", kind: "Job" };

/// The default value of `spec.managedBy`.
const MANAGER: &str = "kubernetes.io/job-controller";

impl Controller for Jobs {
    fn name(&self) -> &'static str {
        "job"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("batch", "jobs"), ("", "pods")])
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        if change.resource.plural == JOBS.plural {
            return vec![change.key.clone()];
        }
        JOBS.affected_keys(view, change, |labels| {
            // Jobs select by their own UID. Only a Job with a manual selector adopts other pods.
            let job_key = labels.get("batch.kubernetes.io/job-name").map(|name| Key::new(&change.key.namespace, name));
            job_key.into_iter().collect()
        })
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.jobs.iter().map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(job) = context.view.jobs.get(key).map(|job| job.read()) else { return plan };
        let Some(spec) = &job.spec else { return plan };
        if spec.managed_by.as_deref().is_some_and(|manager| manager != MANAGER) {
            return plan;
        }

        let parent = Parent { workload: &JOBS, meta: &job.metadata };
        let selector = spec.selector.as_ref().map(owned::selector);
        let is_selected = |pod: &Pod| selector.as_ref().is_some_and(|selector| matches(selector, Some(&pod.labels)));
        let pods = parent.claim(context.view, is_selected, &mut plan);
        let status = job.status.clone().unwrap_or_default();
        let state = JobState { parent, job: &job, spec, status, pods };

        // Nothing can be created in a terminating namespace, so a failed pod would wait forever for its replacement.
        let namespace = context.view.namespaces.get(&Key::new("", parent.namespace()));
        let is_live =
            !parent.is_deleting() && namespace.is_none_or(|namespace| namespace.metadata.deletion_timestamp.is_none());
        match conditions::finished_at(&state.status) {
            Some(finished_at) if is_live => state.expire(context, finished_at, &mut plan),
            None if is_live => return state.plan(context, plan),
            _ => {}
        }

        // No more pods are counted.
        for pod in state.pods.iter() {
            plan.actions.extend(release(pod));
        }
        plan
    }

    fn reports_rejection(&self, rejected: &Action) -> bool {
        matches!(rejected, Action::Create { .. })
    }

    fn on_rejected(&self, context: &Context<'_>, key: &Key, cause: &str) -> Vec<Action> {
        let Some(job) = context.view.jobs.get(key).map(|job| job.read()) else { return Vec::new() };
        replica_failure::report(Parent { workload: &JOBS, meta: &job.metadata }, &job, context.now, cause)
    }
}

impl JobState<'_> {
    fn plan(&self, context: &Context<'_>, mut plan: Plan) -> Plan {
        let tally = Tally::of(self, &mut plan);
        let verdict = verdict::decide(context, self, &tally, &mut plan);
        let active = self.sync_pods(context, &tally, verdict.is_some(), &mut plan);
        self.write_status(context, &tally, verdict, active, &mut plan);
        plan
    }

    fn is_indexed(&self) -> bool {
        self.spec.completion_mode.as_deref() == Some("Indexed")
    }

    /// The exclusive upper bound of completion indexes.
    fn completions(&self) -> i32 {
        self.spec.completions.unwrap_or(i32::MAX)
    }

    fn is_suspended(&self) -> bool {
        self.spec.suspend == Some(true)
    }

    /// Whether a terminating pod is replaced only after it has terminated.
    fn waits_for_termination(&self) -> bool {
        match self.spec.pod_replacement_policy.as_deref() {
            Some(policy) => policy == "Failed",
            None => self.spec.pod_failure_policy.is_some(),
        }
    }

    /// Deletes a finished Job after `ttlSecondsAfterFinished`.
    fn expire(&self, context: &Context<'_>, finished_at: jiff::Timestamp, plan: &mut Plan) {
        let Some(ttl_seconds) = self.spec.ttl_seconds_after_finished else { return };
        let expires_at = after(finished_at, SignedDuration::from_secs(i64::from(ttl_seconds.max(0))));
        if expires_at > context.now {
            return plan.requeue_at(expires_at);
        }

        plan.push(Action::Delete {
            resource: JOBS.resource(),
            key: self.parent.key(),
            uid: self.parent.uid().into(),
            // The precondition protects a concurrent TTL extension.
            resource_version: self.parent.meta.resource_version.clone(),
            propagation: Some("Foreground"),
            grace_seconds: None,
        });
    }
}
