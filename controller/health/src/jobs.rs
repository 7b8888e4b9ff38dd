//! Problems of Jobs and CronJobs that have failed.

use crate::findings::Findings;
use crate::observations::Observations;
use skiff_health::{Kind, Problem, Severity, Subject, SubjectKind};

pub(crate) fn evaluate(seen: &Observations, findings: &mut Findings<'_>) {
    of_jobs(seen, findings);
    of_cron_jobs(seen, findings);
}

/// The Jobs that no controller will run again.
fn of_jobs(seen: &Observations, findings: &mut Findings<'_>) {
    for (key, job) in seen.view.jobs.iter().filter(|(key, _)| !seen.is_terminating(&key.namespace)) {
        // Decoding every Job in every round would cost more than all other checks.
        let may_have_failed = || str::from_utf8(&job.json()).is_ok_and(|json| json.contains("\"Failed\""));
        if job.identity.controller().is_some() || job.identity.deleting || !may_have_failed() {
            continue;
        }

        let mut conditions = job.read().status.and_then(|status| status.conditions).into_iter().flatten();
        let Some(failed) = conditions.find(|one| one.type_ == "Failed" && one.status == "True") else { continue };

        let subject = Subject::new(SubjectKind::Job, &key.namespace, &key.name);
        let since = failed.last_transition_time.map_or(seen.now, |time| time.0);
        let summary = format!("{subject} has failed");
        let next_step =
            format!("read `skiff logs -n {} job/{}`, then run it again or delete it", key.namespace, key.name);
        let problem = Problem::new(Kind::JobFailing, subject, Severity::Warning, since, summary, next_step);
        findings.add(problem.with_evidence(failed.message));
    }
}

fn of_cron_jobs(seen: &Observations, findings: &mut Findings<'_>) {
    for (key, cron_job) in seen.view.cron_jobs.iter().filter(|(key, _)| !seen.is_terminating(&key.namespace)) {
        let Some(status) = &cron_job.status else { continue };
        let Some(scheduled) = status.last_schedule_time.as_ref().map(|time| time.0) else { continue };
        let succeeded = status.last_successful_time.as_ref().map(|time| time.0);
        let subject = Subject::new(SubjectKind::CronJob, &key.namespace, &key.name);

        // While the next run is active, the verdict on the previous one stands.
        let has_failed = match status.active.as_ref().is_some_and(|active| !active.is_empty()) {
            true => findings
                .before
                .since
                .get(&(Kind::JobFailing, subject.clone()))
                .is_some_and(|since| succeeded < Some(*since)),
            false => succeeded < Some(scheduled),
        };
        let is_suspended = cron_job.spec.suspend == Some(true);
        if !has_failed || is_suspended {
            continue;
        }

        let summary = format!("the last run of {subject} did not succeed");
        let next_step = format!("find the Job with `skiff get jobs -n {}`, and read its log", key.namespace);
        let evidence =
            succeeded.map_or("no run has succeeded".into(), |time| format!("the last success was at {time:.0}"));
        findings.add(
            Problem::new(Kind::JobFailing, subject, Severity::Warning, scheduled, summary, next_step)
                .with_evidence([evidence]),
        );
    }
}
