//! Takes this server's scheduled backups, and repeats what has failed.
//!
//! The next backup is due one interval after the newest file in the folder, so restarts do not change the schedule.

use super::folder::{self, MANUAL, SCHEDULED};
use super::{data, event, status, upload};
use crate::ServerState;
use crate::state::features::Backups;
use jiff::{SignedDuration, Timestamp};
use skiff_backup::{Summary, VolumeCopy};
use skiff_daemon::clock::ClockSteps;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_routes::backup::Failure;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// The shortest and the longest time until a failure is retried.
const RETRY_DELAY: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(300);
/// A retry waits for this multiple of the attempt's duration. A backup pauses pods, and an upload only uses the link.
const BACKUP_BACKOFF: u32 = 20;
const UPLOAD_BACKOFF: u32 = 2;
/// A retry also waits for this fraction of the time for which attempts have failed.
const OUTAGE_DIVISOR: u32 = 2;
/// Each additional backup expires an older one, so a flapping fault gets only a few.
const CATCH_UPS_MAX: u32 = 2;

/// Notified after a manual backup, whose upload shows a change of the bucket's state.
pub(super) static UPLOAD_DUE: Notify = Notify::const_new();

pub(crate) async fn run(server: Arc<Backups>) -> TaskResult {
    if let Some(interval) = server.options.backup.interval {
        tokio::join!(follow_schedule(&server, interval), report_overdue(&server));
    }
    Ok(())
}

/// What the latest attempts have left undone.
#[derive(Default)]
struct Attempts {
    /// Why no backup was written, and why the bucket lacks one.
    save_error: Option<String>,
    upload_error: Option<String>,
    is_uploaded: bool,
    /// What the newest backup lacks, and the part of that which is no tenant's.
    incomplete: Option<String>,
    missing_images: Option<String>,
    /// The nodes that were down, and whose data it therefore lacks.
    awaited_nodes: Vec<String>,
    /// It is incomplete, and the disk of its folder is nearly full.
    awaits_space: bool,
    /// The cause of a gap has gone, so another backup is worth taking early.
    is_repaired: bool,
    catch_ups: u32,
    retry_delay: Duration,
    failing_since: Option<Instant>,
}

impl Attempts {
    async fn save(&mut self, server: &Arc<Backups>) {
        let started_at = Instant::now();
        let saved = folder::save(server.clone(), SCHEDULED).await;
        self.is_repaired = false;
        self.awaited_nodes.clear();
        self.awaits_space = false;

        match saved {
            Ok((_, summary)) => self.record_summary(server, &summary),
            Err(error) => {
                self.save_error = Some(format!("{error:#}"));
                self.retry_delay = started_at.elapsed() * BACKUP_BACKOFF;
            }
        }
    }

    fn record_summary(&mut self, server: &Backups, summary: &Summary) {
        let failed = summary.data().filter(|volume| matches!(volume.copy, VolumeCopy::Failed(_)));
        let nodes = failed.filter(|volume| !volume.is_replicated()).map(|volume| volume.node.clone());

        self.awaited_nodes = nodes.filter(|node| !data::is_node_up(server, node)).collect();
        self.incomplete = summary.failure();
        self.awaits_space = self.incomplete.is_some() && lacks_space(server);
        self.missing_images = Summary { volumes: Vec::new(), folders: Vec::new(), ..summary.clone() }.failure();
        self.save_error = None;
        self.is_uploaded = false;
    }

    async fn upload(&mut self, server: &Arc<Backups>) {
        let started_at = Instant::now();
        let uploaded = async { upload::run(server, SCHEDULED).await.and(upload::run(server, MANUAL).await) }.await;

        let had_failed = self.upload_error.is_some();
        self.upload_error = uploaded.err().map(|error| format!("{error:#}"));
        self.is_uploaded = self.upload_error.is_none();
        self.is_repaired |= had_failed && self.is_uploaded && !server.backups.borrow().failed_copies.is_empty();
        self.retry_delay = self.retry_delay.max(started_at.elapsed() * UPLOAD_BACKOFF);
    }

    /// Its failed copies are a problem until a later backup has them, so it permits one more catch-up.
    fn record_manual_backup(&mut self) {
        self.is_uploaded = false;
        self.is_repaired = false;
        self.catch_ups = self.catch_ups.min(CATCH_UPS_MAX - 1);
    }

    fn error(&self) -> Option<String> {
        self.save_error.clone().or_else(|| self.upload_error.clone())
    }

    /// Lengthens the retry delay while a fault lasts.
    fn back_off(&mut self, now: Instant) {
        if self.error().is_none() {
            self.failing_since = None;
            return;
        }

        let outage = now - *self.failing_since.get_or_insert(now);
        self.retry_delay = self.retry_delay.max(outage / OUTAGE_DIVISOR);
    }

    fn should_catch_up(&self) -> bool {
        self.is_repaired && self.catch_ups < CATCH_UPS_MAX
    }

    /// The time until the next round. `until_due` is the time until the next backup is due.
    fn delay(&self, until_due: SignedDuration) -> Duration {
        let until_due = Duration::try_from(until_due).unwrap_or_default();
        let retry = self.retry_delay.clamp(RETRY_DELAY, POLL_INTERVAL);
        match () {
            () if self.should_catch_up() => Duration::ZERO,
            () if self.save_error.is_some() => retry,
            () if self.upload_error.is_some() => retry.min(until_due),
            () if self.awaits_space || !self.awaited_nodes.is_empty() => RETRY_DELAY.min(until_due),
            () => POLL_INTERVAL.min(until_due),
        }
    }
}

/// A folder that cannot be measured fails the next backup, which reports that.
fn lacks_space(server: &ServerState) -> bool {
    let schedule = &server.options.backup;
    skiff_backup::is_nearly_full(&schedule.dir, schedule.disk_threshold.as_ref()).unwrap_or(false)
}

async fn follow_schedule(server: &Arc<Backups>, interval: SignedDuration) {
    let mut clock = ClockSteps::subscribe();
    let mut started_at = Timestamp::now();
    let mut attempts = Attempts::default();
    let mut next = update_status(server, started_at, interval, &attempts).await;

    loop {
        attempts.retry_delay = Duration::ZERO;
        let recovered_nodes = attempts.awaited_nodes.extract_if(.., |node| data::is_node_up(server, node)).count();
        let has_regained_space = attempts.awaits_space && !lacks_space(server);
        attempts.awaits_space &= !has_regained_space;
        attempts.is_repaired |= recovered_nodes > 0 || has_regained_space;

        let is_due = next <= Timestamp::now();
        if is_due || attempts.should_catch_up() || attempts.save_error.is_some() {
            attempts.catch_ups = if is_due { 0 } else { attempts.catch_ups + 1 };
            attempts.save(server).await;
        }
        if !attempts.is_uploaded {
            attempts.upload(server).await;
        }

        attempts.back_off(Instant::now());
        tasks::report(attempts.error().map_or(Ok(()), Err));
        next = update_status(server, started_at, interval, &attempts).await;

        let delay = attempts.delay(next.duration_since(Timestamp::now())).min(interval.unsigned_abs());
        tokio::select! {
            () = tokio::time::sleep(delay) => {}
            () = UPLOAD_DUE.notified() => attempts.record_manual_backup(),
            _ = clock.stepped() => started_at = Timestamp::now(),
        }
    }
}

/// Publishes the status if it has changed, and returns when the next backup is due.
async fn update_status(
    server: &Arc<Backups>,
    started_at: Timestamp,
    interval: SignedDuration,
    attempts: &Attempts,
) -> Timestamp {
    status::refresh(server).await;
    let old_status = server.backups.borrow().clone();
    let now = Timestamp::now();
    let started_at = started_at.min(now);

    let times = folder::series(server, SCHEDULED).select(&old_status.files).into_iter().map(|(created, _)| created);
    // A backup from the future means that the clock was set back.
    let last = times.filter(|created| *created <= now).max();
    let (next, deadline) = skiff_backup::next_and_deadline(last, started_at, interval);

    let error = attempts.error().or_else(|| attempts.incomplete.clone());
    let failure = attempts.error().or_else(|| attempts.missing_images.clone());
    // An error's text has the time that its request took, and each change is a write to the store.
    let is_same_fault = old_status.last == last && old_status.failure.is_some() == failure.is_some();
    let is_recent = old_status
        .failure
        .as_ref()
        .is_some_and(|failure| now.duration_since(failure.latest).unsigned_abs() < POLL_INTERVAL);
    let is_new_error = old_status.error.is_none() || old_status.last != last;

    status::modify(server, |status| {
        status.last = last;
        status.deadline = Some(deadline);
        if !(is_same_fault && is_recent) {
            status.failure = failure.map(|message| Failure::after(old_status.failure.as_ref(), now, message));
            status.error = error;
        }
    });

    let new_status = server.backups.borrow().clone();
    if let Some(problem) = new_status.problem(now).filter(|_| new_status.error.is_some() && is_new_error) {
        event::warn(server, "BackupFailed", &problem).await;
    }
    next
}

/// Reports each missed deadline once. It runs beside the backups, which may hang.
async fn report_overdue(server: &Backups) {
    let mut reported_deadline = None;
    loop {
        tokio::time::sleep(Duration::from_secs(5)).await;
        let status = server.backups.borrow().clone();
        if status.is_overdue(Timestamp::now()) && reported_deadline != status.deadline {
            reported_deadline = status.deadline;
            let message = format!("the scheduled backup of server {} is overdue; see `skiff status`", status.server);
            event::warn(server, "BackupOverdue", &message).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_become_rarer_while_a_bucket_is_down() {
        let start = Instant::now();
        let mut attempts = Attempts::default();

        for (at_seconds, has_failed, delay_seconds) in
            [(0, true, 10), (10, true, 10), (100, true, 50), (4000, true, 300), (4300, false, 300), (4600, true, 10)]
        {
            attempts.retry_delay = Duration::ZERO;
            attempts.upload_error = has_failed.then(|| "connection refused".into());
            attempts.back_off(start + Duration::from_secs(at_seconds));

            assert_eq!(attempts.delay(SignedDuration::from_hours(1)).as_secs(), delay_seconds, "at {at_seconds} s");
        }
    }

    #[test]
    fn a_repair_after_a_manual_backup_is_caught_up_with_despite_the_limit() {
        let mut attempts = Attempts { is_repaired: true, catch_ups: CATCH_UPS_MAX, ..Attempts::default() };
        assert!(!attempts.should_catch_up());

        attempts.record_manual_backup();
        assert!(!attempts.should_catch_up(), "the manual backup was the attempt after the earlier repair");

        attempts.is_repaired = true;
        assert!(attempts.should_catch_up());
    }
}
