//! The task runner on a paused clock.

use super::*;
use anyhow::{Context as _, anyhow};
use parking_lot::Mutex;
use skiff_base::reports::{TaskState, TaskStatus};
use std::future::pending;

/// Each test has its own clock, but the process has one list of tasks. Reading that list expires the errors of all
/// tasks by the reader's clock, so the tests run one at a time.
static REGISTRY: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

fn status(name: &str) -> Option<TaskStatus> {
    statuses().into_iter().find(|task| task.name == name)
}

#[tokio::test(start_paused = true)]
async fn a_failed_task_restarts_with_backoff_and_recovers() {
    let _alone = REGISTRY.lock().await;
    let begun = Instant::now();
    let tasks = Tasks::new(Arc::new(Mutex::new(Vec::new())));
    tasks.spawn("restarts", move |starts| async move {
        starts.lock().push(begun.elapsed().as_millis());
        let run = starts.lock().len();
        match run {
            1 => panic!("a bug"),
            2 | 3 => Err(anyhow!("no quorum")).context("reading the store"),
            _ => pending().await,
        }
    });

    sleep(Duration::from_secs(1)).await;
    assert_eq!(*tasks.context().lock(), [0, 100, 300, 700]);
    assert_eq!(status("restarts").unwrap().state, TaskState::Failing);
    assert!(metrics(&[]).contains("skiff_task_failing{task=\"restarts\"} 1\n"));

    sleep(RECOVERED_AFTER).await;
    let recovered = status("restarts").unwrap();
    assert_eq!(recovered.state, TaskState::Running);
    assert_eq!(recovered.last_error.unwrap(), "reading the store: no quorum");

    tasks.shutdown().await;
    assert_eq!(status("restarts"), None);
    assert!(metrics(&[]).contains("skiff_task_errors_total{task=\"restarts\"} 3\n"));
}

#[tokio::test(start_paused = true)]
async fn a_reported_error_stands_until_a_success() {
    let _alone = REGISTRY.lock().await;
    let tasks = Tasks::new(());
    tasks.spawn("reports", |()| async {
        report_error(&"disk full");
        sleep(STEADY * 2).await;
        report_success();
        pending().await
    });

    sleep(STEADY).await;
    let failing = status("reports").unwrap();
    assert_eq!((failing.state, failing.seconds_in_state), (TaskState::Failing, 60));

    sleep(STEADY * 2).await;
    assert_eq!(status("reports").unwrap().state, TaskState::Running);
}

#[tokio::test(start_paused = true)]
async fn a_task_that_cannot_restart_stays_failing() {
    let _alone = REGISTRY.lock().await;
    let tasks = Tasks::new(());
    tasks.spawn_once("broken", async { Err(anyhow!("socket closed")) });
    tasks.spawn("done", |()| async { Ok(()) });

    sleep(STEADY).await;
    assert_eq!(status("broken").unwrap().state, TaskState::Failing);
    assert_eq!(status("done"), None);
}

#[tokio::test(start_paused = true)]
async fn a_group_stops_with_its_last_handle_or_its_token() {
    let _alone = REGISTRY.lock().await;
    let stop = CancellationToken::new();
    Tasks::until(&stop, ()).spawn("until-token", |()| pending());
    let owned = Tasks::new(());
    owned.with(1).spawn("until-drop", |_| pending());

    sleep(STEADY).await;
    assert!(status("until-token").is_some() && status("until-drop").is_some());

    stop.cancel();
    drop(owned);
    sleep(STEADY).await;
    assert_eq!((status("until-token"), status("until-drop")), (None, None));
}

#[tokio::test(start_paused = true)]
async fn an_item_error_counts_for_its_parent_task_and_expires() {
    let _alone = REGISTRY.lock().await;
    let tasks = Tasks::new(());
    tasks.spawn("queue", |()| async {
        tokio::spawn(inherit(async { report_item_error(&"no quorum") })).await?;
        pending().await
    });

    sleep(ITEM_ERROR_TTL / 2).await;
    assert_eq!(status("queue").unwrap().state, TaskState::Failing);

    sleep(ITEM_ERROR_TTL).await;
    assert_eq!(status("queue").unwrap().state, TaskState::Running);
}
