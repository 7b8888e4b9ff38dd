//! CronJobs: Jobs by the clock.
//!
//! Source of the rules: Kubernetes documentation, "CronJob". A run is named by its minute, so two servers that lead one after the other never start it twice.

mod history;
#[cfg(test)]
mod tests;

use crate::action::{Action, Context, Plan, value};
use crate::clock::after;
use crate::parent::{Parent, Workload};
use crate::{Controller, Reads};
use history::Child;
use history::{SCHEDULED, jobs};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{CronJob, CronJobStatus};
use serde_json::{Value, json};
use skiff_api::bug;
use skiff_api::cron::Schedule;
use skiff_api::meta::format_time;
use skiff_view::{Change, Key, View};

pub(crate) struct CronJobs;

const CRON: Workload = Workload { group: "batch", plural: "cronjobs", kind: "CronJob" };

/// More missed runs than this are worth a warning. The last of them starts all the same.
const MISSED_MAX: usize = 100;

/// A run that must wait is told when its time comes, not whenever somebody looks.
const TOLD_WITHIN: SignedDuration = SignedDuration::from_secs(1);

impl Controller for CronJobs {
    fn name(&self) -> &'static str {
        "cronjob"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("batch", "cronjobs"), ("batch", "jobs")])
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        match change.resource.plural.as_str() {
            "cronjobs" => vec![change.key.clone()],
            _ => CRON.concerned(view, change, |_| Vec::new()),
        }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.cron_jobs.iter().map(|(k, _)| k.clone()).collect()
    }

    fn plan(&self, c: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(cron) = c.view.cron_jobs.get(key) else { return plan };
        let parent = Parent { workload: &CRON, meta: &cron.metadata };
        if parent.is_deleting() {
            return plan;
        }
        let children = history::children(c.view, parent);
        let mut status = cron.status.clone().unwrap_or_default();
        let seen = history::follow(parent, &children, &mut status);
        history::forget(parent, &cron.spec, &children, &mut plan);
        if cron.spec.suspend != Some(true) {
            Clock { c, parent, cron }.run(&children, &status, &mut plan);
        }
        if status != cron.status.clone().unwrap_or_default() {
            let object = CronJob { status: Some(status), ..(**cron).clone() };
            plan.push(Action::Update {
                resource: CRON.resource(),
                object: value(&object),
                subresource: Some("status"),
            });
        }
        plan.actions.extend(seen);
        plan
    }

    /// Nothing of a CronJob's status says that a run was refused.
    fn refused(&self, c: &Context<'_>, key: &Key, why: &str) -> Vec<Action> {
        let Some(cron) = c.view.cron_jobs.get(key) else { return Vec::new() };
        let parent = Parent { workload: &CRON, meta: &cron.metadata };
        parent.standing(c.view, "FailedCreate", format!("Error creating job: {why}")).into_iter().collect()
    }
}

struct Clock<'a> {
    c: &'a Context<'a>,
    parent: Parent<'a>,
    cron: &'a CronJob,
}

impl Clock<'_> {
    /// Starts the run that is due, and comes back at the next.
    fn run(&self, children: &[Child], status: &CronJobStatus, plan: &mut Plan) {
        let (spec, now) = (&self.cron.spec, self.c.now);
        let schedule = match Schedule::read(&spec.schedule) {
            Ok(schedule) => schedule,
            Err(why) => {
                return self.warn("UnparseableSchedule", format!("unparseable schedule: {why}"), plan);
            }
        };
        let Ok(zone) = spec.time_zone.as_deref().map_or(Ok(TimeZone::UTC), TimeZone::get) else {
            let message = format!("invalid timeZone: {}", spec.time_zone.as_deref().unwrap_or_default());
            return self.warn("UnknownTimeZone", message, plan);
        };
        let made = self.cron.metadata.creation_timestamp.as_ref().map_or(now, |time| time.0);
        let last = status.last_schedule_time.as_ref().map_or(made, |time| time.0);
        let due = schedule.last(last, now, &zone);
        // `@every` counts from one run to the next, whenever somebody looks.
        if let Some(next) = schedule.next(due.unwrap_or(last), &zone) {
            plan.again(next);
        }
        let Some(due) = due.filter(|due| self.may_start(&schedule, &zone, last, *due, plan)) else { return };
        let is_running = children.iter().any(|job| job.ended.is_none());
        match spec.concurrency_policy.as_deref() {
            // It starts when the one that runs has ended.
            Some("Forbid") if is_running && !bug!("concurrency_ignored") => {
                if now.duration_since(due) < TOLD_WITHIN {
                    let why = "Not starting job because prior execution is running and concurrency policy is Forbid";
                    plan.push(self.parent.event("JobAlreadyActive", why.into()));
                }
                return;
            }
            Some("Replace") => {
                children
                    .iter()
                    .filter(|job| job.ended.is_none())
                    .for_each(|job| history::delete(self.parent, job, plan));
            }
            _ => {}
        }
        let announce = Some(self.parent.note("SuccessfulCreate", "Created job *".into()));
        // That it has started is said once it is there.
        plan.push(Action::Create { resource: jobs(), object: self.job(due, &zone), announce });
    }

    fn warn(&self, reason: &'static str, message: String, plan: &mut Plan) {
        plan.actions.extend(self.parent.standing(self.c.view, reason, message));
    }

    /// Whether a run that is due is not too late, and says which runs were left out.
    fn may_start(
        &self,
        schedule: &Schedule,
        zone: &TimeZone,
        last: Timestamp,
        due: Timestamp,
        plan: &mut Plan,
    ) -> bool {
        let deadline = self.cron.spec.starting_deadline_seconds.map(|s| after(due, SignedDuration::from_secs(s)));
        if deadline.is_some_and(|deadline| deadline < self.c.now) {
            let at = due.strftime("%a, %d %b %Y %H:%M:%S +0000");
            self.warn("MissSchedule", format!("Missed scheduled time to start a job: {at}"), plan);
            return false;
        }
        let missed = std::iter::successors(schedule.next(last, zone), |run| schedule.next(*run, zone));
        if missed.take_while(|run| *run < due).nth(MISSED_MAX).is_some() {
            let why = "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
            self.warn("TooManyMissedTimes", why.into(), plan);
        }
        true
    }

    /// Its name is its minute: whoever makes it again finds that it is there.
    fn job(&self, due: Timestamp, zone: &TimeZone) -> Value {
        let template = &self.cron.spec.job_template;
        let meta = template.metadata.clone().unwrap_or_default();
        let mut annotations = meta.annotations.unwrap_or_default();
        let at = match self.cron.spec.time_zone {
            Some(_) => due.to_zoned(zone.clone()).strftime("%Y-%m-%dT%H:%M:%S%:z").to_string(),
            None => format_time(due),
        };
        annotations.insert(SCHEDULED.into(), at);
        let mut object = json!({
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": {
                "name": format!("{}-{}", self.parent.name(), due.as_second() / 60),
                "namespace": self.parent.namespace(),
                "annotations": annotations,
                "ownerReferences": [self.parent.reference()],
            },
            "spec": value(&template.spec),
        });
        if let Some(labels) = meta.labels {
            object["metadata"]["labels"] = json!(labels);
        }
        object
    }
}
