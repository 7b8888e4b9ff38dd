//! The runner of every long-lived task.
//!
//! A task has a name, takes its group's context and returns a `Result`. `Ok` means that its work is done. After an
//! error or a panic the runner logs it, records it in the task's [`TaskStatus`] and starts the task again with backoff,
//! so a task must rebuild its state when it starts. A loop that must keep its state, or has retry times of its own,
//! passes the result of each round to [`report`] instead.
//!
//! A [`Tasks`] group has one lifetime: a process, a leader's term or a connection. Cancelling it drops each task at its
//! next `await`.

mod status;

use crate::supervise::{Panicked, catch_panic_async};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use status::Record;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tracing::Instrument as _;

pub use status::{metrics, statuses};

/// The first restart delay. It doubles each time that a task fails within [`STEADY`].
const RESTART_DELAY_MIN: Duration = Duration::from_millis(100);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(10);
const STEADY: Duration = Duration::from_secs(60);
/// A restarted task has recovered once it runs for this long without an error.
const RECOVERED_AFTER: Duration = Duration::from_secs(5);
const ITEM_ERROR_TTL: Duration = Duration::from_secs(20);

pub type TaskResult = anyhow::Result<()>;

/// Creates a task's next run, unless it cannot be restarted.
type Start = Box<dyn FnMut() -> Option<BoxFuture<'static, TaskResult>> + Send>;

tokio::task_local! {
    static CURRENT: Arc<Record>;
}

/// A handle to a group of tasks that share a context and stop together.
#[derive(Clone, Debug)]
#[must_use = "dropping the last handle of a new group cancels its tasks"]
pub struct Tasks<C = ()> {
    context: C,
    subject: String,
    /// `None` for the runtime of the caller that spawns a task.
    runtime: Option<Handle>,
    group: Arc<Group>,
}

#[derive(Debug)]
struct Group {
    cancel: CancellationToken,
    tracker: TaskTracker,
    _cancel_on_drop: Option<DropGuard>,
}

impl<C: Clone + Send + 'static> Tasks<C> {
    /// Creates a group that runs until [`shutdown`](Self::shutdown), or until its last handle is dropped.
    pub fn new(context: C) -> Tasks<C> {
        Tasks::within(&CancellationToken::new(), context)
    }

    /// Like [`new`](Self::new), and the group also stops when `parent` is cancelled.
    pub fn within(parent: &CancellationToken, context: C) -> Tasks<C> {
        let cancel = parent.child_token();
        let guard = cancel.clone().drop_guard();
        let group = Group { cancel, tracker: TaskTracker::new(), _cancel_on_drop: Some(guard) };
        Tasks { context, subject: String::new(), runtime: None, group: Arc::new(group) }
    }

    /// Creates a group that outlives its handles, and runs until `stop` is cancelled.
    pub fn until(stop: &CancellationToken, context: C) -> Tasks<C> {
        let group = Group { cancel: stop.child_token(), tracker: TaskTracker::new(), _cancel_on_drop: None };
        Tasks { context, subject: String::new(), runtime: None, group: Arc::new(group) }
    }

    /// Returns a handle to the same group whose tasks take another context.
    pub fn with<D>(&self, context: D) -> Tasks<D> {
        Tasks { context, subject: self.subject.clone(), runtime: self.runtime.clone(), group: self.group.clone() }
    }

    /// Names what this handle's tasks work on, such as a server's address, where several have the same name.
    pub fn about(self, subject: impl Into<String>) -> Tasks<C> {
        Tasks { subject: subject.into(), ..self }
    }

    /// Runs this handle's tasks on another runtime.
    pub fn on(self, runtime: &Handle) -> Tasks<C> {
        Tasks { runtime: Some(runtime.clone()), ..self }
    }

    pub fn context(&self) -> &C {
        &self.context
    }

    /// Runs `task` until it returns `Ok`, and restarts it after an error or a panic.
    pub fn spawn<F>(&self, name: &'static str, mut task: impl FnMut(C) -> F + Send + 'static)
    where
        F: Future<Output = TaskResult> + Send + 'static,
    {
        let context = self.context.clone();
        self.start(name, Box::new(move || Some(task(context.clone()).boxed())));
    }

    /// Runs a task that cannot be restarted, because it owns state that a second run could not rebuild. After an error
    /// it stays listed as failing.
    pub fn spawn_once(&self, name: &'static str, task: impl Future<Output = TaskResult> + Send + 'static) {
        let mut task = Some(task.boxed());
        self.start(name, Box::new(move || task.take()));
    }

    fn start(&self, name: &'static str, start: Start) {
        let _entered = self.runtime.as_ref().map(Handle::enter);
        self.group.spawn(name, &self.subject, start);
    }

    /// Cancels the group's tasks, and waits until they have stopped.
    pub async fn shutdown(self) {
        self.group.cancel.cancel();
        self.group.tracker.close();
        self.group.tracker.wait().await;
    }
}

impl Group {
    fn spawn(&self, name: &'static str, subject: &str, start: Start) {
        let record = Record::register(name, subject);
        let subject = Some(subject).filter(|subject| !subject.is_empty());
        // At the highest level, so that every filter that shows a line also shows its task.
        let span = tracing::error_span!(parent: None, "task", name = %name, subject);
        let supervised = CURRENT.scope(record.clone(), supervise(record, start));

        let cancel = self.cancel.clone();
        let task = async move {
            tokio::select! {
                // A cancelled task takes no further step.
                biased;
                () = cancel.cancelled() => tracing::debug!("task cancelled"),
                () = supervised => tracing::debug!("task finished"),
            }
        };
        self.tracker.spawn(task.instrument(span));
    }
}

async fn supervise(record: Arc<Record>, mut start: Start) {
    let mut delay = RESTART_DELAY_MIN;
    tracing::debug!("task started");

    while let Some(task) = start() {
        let started = Instant::now();
        let Err(error) = run(&record, task).await else {
            record.succeed();
            return;
        };

        // If the cause is that the group is stopping, the task is dropped here, and logs nothing.
        tokio::task::yield_now().await;
        record.fail(error, None);

        if started.elapsed() > STEADY {
            delay = RESTART_DELAY_MIN;
        }
        sleep(delay).await;
        delay = (delay * 2).min(RESTART_DELAY_MAX);
    }

    tracing::error!("the task cannot be restarted; restart this service");
    std::future::pending().await
}

/// Runs a task once, and returns the message of its error or panic.
async fn run(record: &Record, task: BoxFuture<'static, TaskResult>) -> Result<(), String> {
    let errors_before = record.errors();
    let mut task = std::pin::pin!(catch_panic_async(record.name, &"the task itself", task));

    let result = match timeout(RECOVERED_AFTER, &mut task).await {
        Ok(result) => result,
        Err(_) => {
            if record.errors() == errors_before {
                record.succeed();
            }
            task.await
        }
    };

    match result {
        Ok(result) => result.map_err(|error| format!("{error:#}")),
        Err(Panicked(message)) => Err(format!("panicked: {message}")),
    }
}

/// Records the result of one round of the current task, and returns its value. After an error the task is failing until
/// it reports a success. A repeated error is logged once.
pub fn report<T, E: Display>(result: Result<T, E>) -> Option<T> {
    match result {
        Ok(value) => {
            report_success();
            Some(value)
        }
        Err(error) => {
            report_error(&error);
            None
        }
    }
}

/// The success case of [`report`].
pub fn report_success() {
    CURRENT.try_with(|record| record.succeed()).unwrap_or_default();
}

/// The error case of [`report`]. Outside a task, the error is only logged.
pub fn report_error(error: &dyn Display) {
    record_error(error, None);
}

/// Like [`report_error`], for one item of a queue. The item may never be retried, so the task also counts as recovered
/// after 20 s without another error.
pub fn report_item_error(error: &dyn Display) {
    record_error(error, Some(Instant::now() + ITEM_ERROR_TTL));
}

fn record_error(error: &dyn Display, expires: Option<Instant>) {
    if CURRENT.try_with(|record| record.fail(format!("{error:#}"), expires)).is_err() {
        tracing::warn!("{error:#}");
    }
}

/// Makes `work` log and report as part of the current task when it is spawned separately.
pub fn inherit<F: Future>(work: F) -> impl Future<Output = F::Output> {
    let work = work.in_current_span();
    match CURRENT.try_with(Arc::clone) {
        Ok(record) => CURRENT.scope(record, work).left_future(),
        Err(_) => work.right_future(),
    }
}

/// The name of the task that is running the caller.
pub fn current() -> Option<&'static str> {
    CURRENT.try_with(|record| record.name).ok()
}

#[cfg(test)]
mod tests;
