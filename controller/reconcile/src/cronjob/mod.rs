//! CronJob controller.
//!
//! Source of the rules: Kubernetes documentation, "CronJob". A Job is named after its scheduled minute, so successive
//! leaders never start it twice.

mod history;
#[cfg(test)]
mod tests;

use crate::action::{Action, Context, Plan, value};
use crate::clock::{after, is_from_future};
use crate::parent::{Parent, Workload};
use crate::{Controller, Reads};
use history::ChildJob;
use history::{SCHEDULED, jobs};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{CronJob, CronJobStatus};
use skiff_compose_proto::annotations::{ARMED_AT, CONCURRENCY};
use skiff_json::{Value, json};
use skiff_objects::cron::Schedule;
use skiff_types::bug;
use skiff_types::meta::{format_time, parse_time};
use skiff_view::{Change, Key, View};

pub(crate) struct CronJobs;

const CRON: Workload = Workload { group: "batch", plural: "cronjobs", kind: "CronJob" };

/// More missed runs than this cause a warning. The most recent one still starts.
const MISSED_MAX: usize = 100;

/// A blocked run is reported only this soon after its scheduled time, not on every reconcile.
const REPORT_WITHIN: SignedDuration = SignedDuration::from_secs(1);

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
            _ => CRON.affected_keys(view, change, |_| Vec::new()),
        }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.cron_jobs.iter().map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(cron) = context.view.cron_jobs.get(key) else { return plan };
        let parent = Parent { workload: &CRON, meta: &cron.metadata };
        if parent.is_deleting() {
            return plan;
        }

        let children = history::children(context.view, parent, context.now);
        let mut status = cron.status.clone().unwrap_or_default();
        let mut events = history::update_status(parent, &children, &mut status, context.now);

        let last_scheduled = status.last_schedule_time.as_ref().or(cron.metadata.creation_timestamp.as_ref());
        if let Some(last_scheduled) =
            last_scheduled.map(|time| time.0).filter(|last_scheduled| is_from_future(*last_scheduled, context.now))
        {
            let message = format!(
                "the schedule had advanced to {last_scheduled:.0}, which is in the future; continuing from now"
            );
            events.extend(parent.warning_once(context.view, "ClockSetBack", message));
            status.last_schedule_time = Some(crate::action::time(context.now));
        }

        history::prune(parent, &cron.spec, &children, &mut plan);
        if cron.spec.suspend != Some(true) {
            Scheduler { context, parent, cron }.run(&children, &status, &mut plan);
        }

        if status != cron.status.clone().unwrap_or_default() {
            let object = CronJob { status: Some(status), ..(**cron).clone() };
            plan.push(Action::Update {
                resource: CRON.resource(),
                object: value(&object),
                subresource: Some("status"),
            });
        }
        plan.actions.extend(events);
        plan
    }

    fn reports_rejection(&self, rejected: &Action) -> bool {
        matches!(rejected, Action::Create { .. })
    }

    /// A CronJob's status has no condition for a rejected Job, so only an event is recorded.
    fn on_rejected(&self, context: &Context<'_>, key: &Key, cause: &str) -> Vec<Action> {
        let Some(cron) = context.view.cron_jobs.get(key) else { return Vec::new() };
        let parent = Parent { workload: &CRON, meta: &cron.metadata };
        parent.warning_once(context.view, "FailedCreate", format!("Error creating job: {cause}")).into_iter().collect()
    }
}

struct Scheduler<'a> {
    context: &'a Context<'a>,
    parent: Parent<'a>,
    cron: &'a CronJob,
}

impl Scheduler<'_> {
    /// Starts the run that is due, and requeues for the next one.
    fn run(&self, children: &[ChildJob], status: &CronJobStatus, plan: &mut Plan) {
        let spec = &self.cron.spec;
        let now = self.context.now;
        let schedule = match Schedule::read(&spec.schedule) {
            Ok(schedule) => schedule,
            Err(error) => {
                return self.warn("UnparseableSchedule", format!("unparseable schedule: {error}"), plan);
            }
        };
        let Ok(zone) = spec.time_zone.as_deref().map_or(Ok(TimeZone::UTC), TimeZone::get) else {
            let message = format!("invalid timeZone: {}", spec.time_zone.as_deref().unwrap_or_default());
            return self.warn("UnknownTimeZone", message, plan);
        };

        let created = self.cron.metadata.creation_timestamp.as_ref().map_or(now, |time| time.0);
        let last_scheduled = status.last_schedule_time.as_ref().map_or(created, |time| time.0);
        let due = schedule.last(last_scheduled, now, &zone);
        // `@every` counts from the previous run, independent of reconcile times.
        if let Some(next) = schedule.next(due.unwrap_or(last_scheduled), &zone) {
            plan.requeue_at(next);
        }

        let Some(due) = due else { return };
        let Some(startable_at) = self.startable_at(due, children) else { return };
        if !self.may_start(&schedule, &zone, last_scheduled, due, startable_at, plan) {
            return;
        }

        let is_running = children.iter().any(|job| job.ended.is_none());
        match spec.concurrency_policy.as_deref() {
            // The run starts when the active Job finishes.
            Some("Forbid") if is_running && !bug!("concurrency_ignored") => {
                if now.duration_since(due) < REPORT_WITHIN {
                    let message =
                        "Not starting job because prior execution is running and concurrency policy is Forbid";
                    plan.push(self.parent.event("JobAlreadyActive", message.into()));
                }
                return;
            }
            Some("Replace") => {
                for job in children.iter().filter(|job| job.ended.is_none()) {
                    history::delete(self.parent, job, plan);
                }
            }
            _ => {}
        }

        let announce = Some(self.parent.note("SuccessfulCreate", "Created job *".into()));
        // The status is updated once the Job exists.
        plan.push(Action::Create { resource: jobs(), object: self.job(due, &zone), announce });
    }

    fn warn(&self, reason: &'static str, message: String, plan: &mut Plan) {
        plan.actions.extend(self.parent.warning_once(self.context.view, reason, message));
    }

    /// The time from which a run's starting deadline counts. `None` if the rules of a Compose job drop the run.
    fn startable_at(&self, due: Timestamp, children: &[ChildJob]) -> Option<Timestamp> {
        let now = self.context.now;
        let annotation = |key: &str| self.cron.metadata.annotations.as_ref()?.get(key).map(String::as_str);
        if annotation(ARMED_AT).and_then(parse_time).is_some_and(|armed| due < armed && !is_from_future(armed, now)) {
            return None;
        }

        let ends = children.iter().map(|job| job.ended.map_or(now, |(time, _)| time));
        let idle_at = ends.filter(|time| !is_from_future(*time, now)).fold(due, Timestamp::max);
        match annotation(CONCURRENCY) {
            Some("forbid") if idle_at > due => None,
            Some("queue") => Some(idle_at),
            _ => Some(due),
        }
    }

    /// Whether a due run is within its starting deadline. Warns about missed runs.
    fn may_start(
        &self,
        schedule: &Schedule,
        zone: &TimeZone,
        last_scheduled: Timestamp,
        due: Timestamp,
        startable_at: Timestamp,
        plan: &mut Plan,
    ) -> bool {
        let deadline = self
            .cron
            .spec
            .starting_deadline_seconds
            .map(|seconds| after(startable_at, SignedDuration::from_secs(seconds)));
        if deadline.is_some_and(|deadline| deadline < self.context.now) {
            let scheduled_time = due.strftime("%a, %d %b %Y %H:%M:%S +0000");
            self.warn("MissSchedule", format!("Missed scheduled time to start a job: {scheduled_time}"), plan);
            return false;
        }

        let missed = std::iter::successors(schedule.next(last_scheduled, zone), |run| schedule.next(*run, zone));
        if missed.take_while(|run| *run < due).nth(MISSED_MAX).is_some() {
            let message =
                "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
            self.warn("TooManyMissedTimes", message.into(), plan);
        }
        true
    }

    /// The name is derived from the scheduled minute, so a repeated creation fails with a conflict.
    fn job(&self, due: Timestamp, zone: &TimeZone) -> Value {
        let template = &self.cron.spec.job_template;
        let meta = template.metadata.clone().unwrap_or_default();
        let mut annotations = meta.annotations.unwrap_or_default();
        let scheduled_time = match self.cron.spec.time_zone {
            Some(_) => due.to_zoned(zone.clone()).strftime("%Y-%m-%dT%H:%M:%S%:z").to_string(),
            None => format_time(due),
        };
        annotations.insert(SCHEDULED.into(), scheduled_time);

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
