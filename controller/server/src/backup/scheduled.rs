//! Takes this server's scheduled backups, and copies them to the bucket.
//!
//! The next backup is due one interval after the newest file in the folder, so restarts do not change the schedule.

use super::index::{Index, TURN};
use super::{folder, status};
use crate::ServerState;
use jiff::{SignedDuration, Timestamp};
use skiff_backup::{Bucket, list_folder};
use skiff_daemon::clock::ClockSteps;
use skiff_daemon::tasks::{self, TaskResult};
use std::sync::Arc;
use std::time::Duration;

const REASON: &str = "scheduled";
/// The longest time from a new server's start to its first backup.
const FIRST_DELAY: SignedDuration = SignedDuration::from_mins(10);
/// The longest time until a failure is retried.
const POLL_INTERVAL: SignedDuration = SignedDuration::from_mins(5);

pub(crate) async fn run(server: Arc<ServerState>) -> TaskResult {
    if let Some(interval) = server.options.backup.interval {
        tokio::join!(follow_schedule(&server, interval), report_overdue(&server));
    }
    Ok(())
}

async fn follow_schedule(shared: &Arc<ServerState>, interval: SignedDuration) {
    let schedule = &shared.options.backup;
    let mut clock = ClockSteps::subscribe();
    let mut started = Timestamp::now();
    // The volumes that the newest backup lacks, and whether the bucket has it.
    let (mut incomplete, mut is_uploaded) = (None, false);
    let mut next = update_status(shared, started, interval, None).await;
    loop {
        let mut error = None;
        if next <= Timestamp::now() {
            match folder::save(shared.clone(), REASON).await {
                Ok((_, summary)) => (incomplete, is_uploaded) = (summary.failure(), false),
                Err(failure) => error = Some(format!("{failure:#}")),
            }
        }
        if let Some(bucket) = schedule.bucket.as_ref().filter(|_| !is_uploaded) {
            let uploaded = upload(shared, bucket).await;
            is_uploaded = uploaded.is_ok();
            error = error.or(uploaded.err().map(|failure| format!("{failure:#}")));
        }
        tasks::report(error.as_ref().map_or(Ok(()), Err));

        let error = error.or(incomplete.clone());
        next = update_status(shared, started, interval, error).await;
        let longest = interval.min(POLL_INTERVAL);
        let left = next.duration_since(Timestamp::now());
        let has_failed = left.is_negative() && shared.backups.borrow().error.is_some();
        let wait = if has_failed { longest } else { left.clamp(SignedDuration::ZERO, longest) };
        if tokio::time::timeout(wait.unsigned_abs(), clock.stepped()).await.is_ok() {
            started = Timestamp::now();
        }
    }
}

/// Publishes the status if it has changed, and returns when the next backup is due.
async fn update_status(
    shared: &ServerState,
    started: Timestamp,
    interval: SignedDuration,
    error: Option<String>,
) -> Timestamp {
    let (files, now) = (list_folder(&shared.options.backup.dir).unwrap_or_default(), Timestamp::now());
    let times = folder::series(shared, REASON).select(&files).into_iter().map(|(created, _)| created);
    // A backup from the future means that the clock was set back.
    let last = times.filter(|created| *created <= now).max();
    let next = last.map_or(started.min(now) + interval.min(FIRST_DELAY), |last| last + interval);
    let deadline = Some(next + interval.clamp(SignedDuration::from_secs(10), SignedDuration::from_hours(1)));
    let old = shared.backups.borrow().clone();
    let new = skiff_backup::ServerStatus { last, deadline, error, ..old.clone() };
    if new != old {
        shared.backups.send_replace(new.clone());
    }
    if let Some(problem) = new.problem(now).filter(|_| new.error.is_some() && (old.error.is_none() || old.last != last))
    {
        status::warn(shared, "BackupFailed", &problem).await;
    }
    next
}

/// Reports each missed deadline once. It runs beside the backups, which may hang.
async fn report_overdue(shared: &ServerState) {
    let mut reported = None;
    loop {
        tokio::time::sleep(Duration::from_secs(5)).await;
        let status = shared.backups.borrow().clone();
        if status.is_overdue(Timestamp::now()) && std::mem::replace(&mut reported, status.deadline) != status.deadline {
            let message = format!("the scheduled backup of server {} is overdue; see `skiff status`", status.server);
            status::warn(shared, "BackupOverdue", &message).await;
        }
    }
}

/// Uploads the newest backup unless the bucket has it, and deletes the expired ones there.
async fn upload(shared: &ServerState, bucket: &Bucket) -> anyhow::Result<()> {
    let (schedule, series) = (&shared.options.backup, folder::series(shared, REASON));
    let (local, remote) = (list_folder(&schedule.dir)?, bucket.list().await?);
    // Files from before the bucket was configured may not be encrypted.
    let newest = series.select(&local).into_iter().map(|(_, file)| file).find(|file| file.name().ends_with(".age"));
    let Some(newest) = newest else { return Ok(()) };
    if !remote.iter().any(|object| object.name() == newest.name()) {
        bucket.upload(newest).await?;
    }

    let remote = bucket.list().await?;
    let _turn = TURN.lock().await;
    let mut index = Index::load(shared)?;
    if let Some(inventory) = index.folder.get(newest.name()) {
        index.bucket.insert(newest.name().to_owned(), inventory.clone());
        index.save(shared)?;
    }

    for old in index.expired(shared, &series, &remote, &index.bucket, newest.name()) {
        bucket.delete(old.name()).await?;
        tracing::info!(backup = old.location, "deleted an expired backup");
        index.bucket.remove(old.name());
    }
    index.save(shared)
}
