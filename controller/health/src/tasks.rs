//! The problem of a background task that fails.

use crate::findings::ago;
use jiff::Timestamp;
use skiff_health::observed::FailingTask;
use skiff_health::{Kind, Problem, Severity, Subject, SubjectKind};
use std::time::Duration;

pub fn problem(machine: &str, failing: &FailingTask, now: Timestamp) -> Problem {
    let FailingTask { process, task, subject, seconds, last_error } = failing;
    let about = if subject.is_empty() { String::new() } else { format!(" ({subject})") };

    let subject = Subject::new(SubjectKind::Task, "", &format!("{machine}/{process}/{task}{about}"));
    let severity = if failing.is_persistent() { Severity::Warning } else { Severity::Notice };
    let summary = format!("{machine}: {process} task {task}{about} has been failing for {seconds} s");
    let next_step = format!("read Skiff's log on {machine}; `skiff doctor --bundle FILE` collects all logs");

    let problem =
        Problem::new(Kind::TaskFailing, subject, severity, ago(now, Duration::from_secs(*seconds)), summary, next_step);
    Problem { action: Some("retries it".into()), ..problem }.with_evidence([last_error.clone()])
}
