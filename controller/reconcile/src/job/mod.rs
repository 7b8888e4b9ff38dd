//! Jobs: pods until so many of them have succeeded. Each pod that ends counts exactly once, whatever crashes in between.
//!
//! Source of the rules: Kubernetes documentation, "Jobs", with its pages on Indexed Jobs, pod failure policies and success policies.
//!
//! | module | decides |
//! |---|---|
//! | `count` | which pods have ended, and that each counts once |
//! | `verdict` | whether the Job is over, and how |
//! | `conditions` | what its conditions say of its end |
//! | `policy` | what a failed pod means |
//! | `size` | how many pods there shall be, and when the next may come |
//! | `pod` | what a pod of the Job looks like |
//! | `status` | what users see |
//! | `strays` | pods whose Job is gone are held no longer |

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
use crate::{Controller, Reads, refusal};
use count::{Tally, release};
use jiff::SignedDuration;
use skiff_view::{Change, Key, Pod, View};

pub(crate) use strays::Strays;
use work::{INDEX, TRACKING, Work, index_of};

pub(crate) struct Jobs;

const JOBS: Workload = Workload { group: "batch", plural: "jobs", kind: "Job" };

/// Who decides about a Job that names nobody.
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
        JOBS.concerned(view, change, |labels| {
            // Jobs select by their own uid, which pods name: only one that was asked to select otherwise takes in others.
            let named = labels.get("batch.kubernetes.io/job-name").map(|name| Key::new(&change.key.namespace, name));
            named.into_iter().collect()
        })
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.jobs.iter().map(|(k, _)| k.clone()).collect()
    }

    fn plan(&self, c: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(job) = c.view.jobs.get(key).map(|job| job.read()) else { return plan };
        let Some(spec) = &job.spec else { return plan };
        if spec.managed_by.as_deref().is_some_and(|manager| manager != MANAGER) {
            return plan;
        }
        let parent = Parent { workload: &JOBS, meta: &job.metadata };
        let selector = spec.selector.as_ref().map(owned::selector);
        let fits = |pod: &Pod| selector.as_ref().is_some_and(|selector| matches(selector, Some(&pod.labels)));
        let pods = parent.claim(c.view, fits, &mut plan);
        let status = job.status.clone().unwrap_or_default();
        let work = Work { parent, job: &job, spec, status, pods };
        // In a namespace that goes nothing is made any more: a failed pod would wait for ever for the one that follows it.
        let namespace = c.view.namespaces.get(&Key::new("", parent.namespace()));
        let stays = !parent.is_deleting() && namespace.is_none_or(|it| it.metadata.deletion_timestamp.is_none());
        match conditions::end(&work.status) {
            Some(ended) if stays => work.expire(c, ended, &mut plan),
            None if stays => return work.plan(c, plan),
            _ => {}
        }
        // Nothing is counted any more.
        work.pods.iter().for_each(|pod| plan.actions.extend(release(pod)));
        plan
    }

    fn refused(&self, c: &Context<'_>, key: &Key, why: &str) -> Vec<Action> {
        let Some(job) = c.view.jobs.get(key).map(|job| job.read()) else { return Vec::new() };
        refusal::tell(Parent { workload: &JOBS, meta: &job.metadata }, &job, c.now, why)
    }
}

impl Work<'_> {
    fn plan(&self, c: &Context<'_>, mut plan: Plan) -> Plan {
        let tally = Tally::of(self, &mut plan);
        let verdict = verdict::reach(c, self, &tally, &mut plan);
        let active = self.size(c, &tally, verdict.is_some(), &mut plan);
        self.tell(c, &tally, verdict, active, &mut plan);
        plan
    }

    fn is_indexed(&self) -> bool {
        self.spec.completion_mode.as_deref() == Some("Indexed")
    }

    /// Indexes are below this.
    fn completions(&self) -> i32 {
        self.spec.completions.unwrap_or(i32::MAX)
    }

    fn is_suspended(&self) -> bool {
        self.spec.suspend == Some(true)
    }

    /// A pod that is ending is not replaced before it has ended.
    fn waits_for_ends(&self) -> bool {
        match self.spec.pod_replacement_policy.as_deref() {
            Some(policy) => policy == "Failed",
            None => self.spec.pod_failure_policy.is_some(),
        }
    }

    /// A Job that is over goes after a while, where one is given.
    fn expire(&self, c: &Context<'_>, ended: jiff::Timestamp, plan: &mut Plan) {
        let Some(kept) = self.spec.ttl_seconds_after_finished else { return };
        let until = after(ended, SignedDuration::from_secs(i64::from(kept.max(0))));
        if until > c.now {
            return plan.again(until);
        }
        plan.push(Action::Delete {
            resource: JOBS.resource(),
            key: self.parent.key(),
            uid: self.parent.uid().into(),
            // Who gives it more time meanwhile is heard.
            resource_version: self.parent.meta.resource_version.clone(),
            propagation: Some("Foreground"),
            grace_seconds: None,
        });
    }
}
