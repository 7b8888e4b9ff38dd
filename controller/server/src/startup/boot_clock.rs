//! Decides at startup whether the wall clock can be trusted, by comparing it with when the server last ran.
//!
//! A wrong date would start CronJobs, fail Jobs at their deadline, and delete tokens, events and finished Jobs. A later
//! correction cannot undo that, so these tasks wait while the clock is in doubt. A long power-off looks the same as a
//! clock that is ahead, and some sites have no NTP, so the wait is bounded.

use anyhow::Context as _;
use jiff::{SignedDuration, Timestamp};
use skiff_base::atomic::{AtomicFile, Durability};
use skiff_daemon::clock::{self, ClockSteps};
use skiff_daemon::tasks::{self, TaskResult};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const RECORD_INTERVAL: Duration = Duration::from_secs(600);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const DOWNTIME_MAX: SignedDuration = SignedDuration::from_mins(45);
const SET_BACK_MAX: SignedDuration = SignedDuration::from_mins(1);
const DOUBT_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

fn is_plausible(last_ran: Timestamp, now: Timestamp) -> bool {
    (-SET_BACK_MAX..=DOWNTIME_MAX).contains(&now.duration_since(last_ran))
}

/// The result of [`check`].
#[derive(Clone)]
pub struct BootClock {
    /// The file with the time at which the server last ran.
    path: PathBuf,
    /// That time, if it casts doubt on the clock.
    doubt: Option<Timestamp>,
}

/// Must be called before the tasks that use [`clock::when_trusted`] start.
pub fn check(data_dir: &Path) -> BootClock {
    let path = data_dir.join("server/last-ran");

    // Without a readable record, nothing contradicts the clock.
    let last_ran = std::fs::read_to_string(&path).ok().and_then(|text| text.trim().parse::<Timestamp>().ok());
    let doubt = last_ran.filter(|last_ran| !is_plausible(*last_ran, Timestamp::now()) && !clock::is_synchronized());
    clock::set_trusted(doubt.is_none());
    BootClock { path, doubt }
}

/// Ends the doubt, and then records the time periodically.
pub async fn run(BootClock { path, doubt }: BootClock) -> TaskResult {
    let mut steps = ClockSteps::subscribe();
    if let Some(last_ran) = doubt {
        wait_for_correction(last_ran, &mut steps).await;
        clock::set_trusted(true);
    }

    record_forever(path, steps).await
}

async fn wait_for_correction(last_ran: Timestamp, steps: &mut ClockSteps) {
    tracing::warn!(
        "the clock is not synchronized, and this server last ran at {last_ran:.0}; Jobs, CronJobs, backups and expiry wait up to {} s for the clock to be set",
        DOUBT_MAX.as_secs()
    );

    let deadline = Instant::now() + DOUBT_MAX;
    while steps.take().is_none() && !clock::is_synchronized() && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    tracing::info!("accepting the clock; Jobs, CronJobs, backups and expiry resume");
}

async fn record_forever(path: PathBuf, mut steps: ClockSteps) -> TaskResult {
    loop {
        let record = async {
            let path = path.clone();
            let text = format!("{:.0}\n", Timestamp::now());
            tokio::task::spawn_blocking(move || {
                AtomicFile::new(&path, Durability::Unsynced).via(path.with_extension("tmp")).write(text.as_bytes())
            })
            .await?
        };
        let recorded = record.await.with_context(|| format!("cannot record the time in {}", path.display()));
        let pause = tasks::report(recorded).map_or(RETRY_INTERVAL, |()| RECORD_INTERVAL);

        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            _ = steps.stepped() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_base::reports::TaskState;

    #[test]
    fn a_reboot_is_plausible_and_another_time_zone_or_day_is_not() {
        let last_ran = Timestamp::from_second(1_800_000_000).unwrap();
        for (minutes, expect) in [(0, true), (-1, true), (20, true), (60, false), (-50, false), (4320, false)] {
            assert_eq!(is_plausible(last_ran, last_ran + SignedDuration::from_mins(minutes)), expect, "{minutes}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_task_recovers_soon_after_its_disk() {
        let temp = skiff_test_support::temp_dir("boot-clock");
        let path = temp.path().join("last-ran");
        std::fs::create_dir(&path).unwrap();

        let group = tasks::Tasks::new(BootClock { path: path.clone(), doubt: None });
        group.spawn("record-time", run);
        let state = || tasks::statuses().into_iter().find(|task| task.name == "record-time").unwrap().state;
        tokio::time::sleep(Duration::from_secs(61)).await;
        assert_eq!(state(), TaskState::Failing);

        std::fs::remove_dir(&path).unwrap();
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(state(), TaskState::Running);
        assert!(path.is_file());
    }
}
