//! The state and last error of each task in this process, for `skiff doctor` and the metrics.

use crate::metrics::{family, labels};
use parking_lot::{Mutex, MutexGuard};
use skiff_base::reports::{TaskState, TaskStatus};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// The time between two log lines of a task that keeps failing: with another error, and with the same one.
const LOG_CHANGED_AFTER: Duration = Duration::from_secs(10);
const LOG_REPEATED_AFTER: Duration = Duration::from_secs(600);
const ERROR_BYTES_MAX: usize = 2000;

static RECORDS: Mutex<Vec<Weak<Record>>> = Mutex::new(Vec::new());
/// Error counts by task name. They outlive the tasks, as a counter must.
static ERRORS: Mutex<BTreeMap<&'static str, u64>> = Mutex::new(BTreeMap::new());

pub(super) struct Record {
    pub name: &'static str,
    subject: String,
    health: Mutex<Health>,
}

struct Health {
    state: TaskState,
    since: Instant,
    /// When a failure ends by itself.
    expires: Option<Instant>,
    errors: u64,
    last_error: Option<String>,
    /// The last error that was logged as a warning.
    logged: Option<(Instant, String)>,
}

impl Record {
    pub fn register(name: &'static str, subject: &str) -> Arc<Record> {
        let health = Health {
            state: TaskState::Running,
            since: Instant::now(),
            expires: None,
            errors: 0,
            last_error: None,
            logged: None,
        };
        let record = Arc::new(Record { name, subject: subject.to_owned(), health: Mutex::new(health) });
        ERRORS.lock().entry(name).or_default();

        let mut records = RECORDS.lock();
        records.retain(|record| record.strong_count() > 0);
        records.push(Arc::downgrade(&record));
        record
    }

    fn health(&self) -> MutexGuard<'_, Health> {
        let mut health = self.health.lock();
        if let Some(expired) = health.expires.take_if(|expires| *expires <= Instant::now()) {
            health.state = TaskState::Running;
            health.since = expired;
        }
        health
    }

    pub fn errors(&self) -> u64 {
        self.health().errors
    }

    pub fn fail(&self, mut error: String, expires: Option<Instant>) {
        error.truncate(error.floor_char_boundary(ERROR_BYTES_MAX));
        *ERRORS.lock().entry(self.name).or_default() += 1;

        let mut health = self.health();
        if health.state == TaskState::Running {
            health.state = TaskState::Failing;
            health.since = Instant::now();
        }
        health.expires = expires;
        health.errors += 1;

        let is_due = health.logged.as_ref().is_none_or(|(at, logged)| {
            let is_repeated = *at >= health.since && *logged == error;
            at.elapsed() >= if is_repeated { LOG_REPEATED_AFTER } else { LOG_CHANGED_AFTER }
        });
        if is_due {
            tracing::warn!(errors = health.errors, "task failed: {error}");
            health.logged = Some((Instant::now(), error.clone()));
        } else {
            tracing::debug!(errors = health.errors, "task failed: {error}");
        }
        health.last_error = Some(error);
    }

    pub fn succeed(&self) {
        let mut health = self.health();
        if health.state == TaskState::Running {
            return;
        }

        if health.logged.as_ref().is_some_and(|(at, _)| *at >= health.since) {
            tracing::info!("task recovered");
        }
        health.state = TaskState::Running;
        health.expires = None;
        health.since = Instant::now();
    }

    fn status(&self) -> TaskStatus {
        let health = self.health();
        TaskStatus {
            name: self.name.to_owned(),
            subject: self.subject.clone(),
            state: health.state,
            seconds_in_state: health.since.elapsed().as_secs(),
            errors: health.errors,
            last_error: health.last_error.clone(),
        }
    }
}

/// Lists the tasks of this process, sorted by name.
pub fn statuses() -> Vec<TaskStatus> {
    let records: Vec<_> = RECORDS.lock().iter().filter_map(Weak::upgrade).collect();
    let mut statuses: Vec<_> = records.iter().map(|record| record.status()).collect();
    statuses.sort_by(|a, b| (&a.name, &a.subject).cmp(&(&b.name, &b.subject)));
    statuses
}

/// Renders the metrics of this process's tasks in the Prometheus text format, with `others` of a child process.
pub fn metrics(others: &[TaskStatus]) -> String {
    let mut errors: BTreeMap<&str, u64> = ERRORS.lock().clone();
    for task in others {
        *errors.entry(&task.name).or_default() += task.errors;
    }

    let local = statuses();
    let mut failing: BTreeMap<&str, u64> = BTreeMap::new();
    for task in local.iter().chain(others) {
        *failing.entry(&task.name).or_default() += u64::from(task.state == TaskState::Failing);
    }

    let series = |(task, count): (&str, u64)| (labels(&[("task", task)]), count as f64);
    family("skiff_task_failing", "Background tasks that are failing, by name.", failing.into_iter().map(series))
        + &family("skiff_task_errors_total", "Errors of background tasks, by name.", errors.into_iter().map(series))
}
