//! Detects steps of the wall clock, as when NTP corrects a machine that booted with a wrong time.
//!
//! Timers run on the monotonic clock, so a task that sleeps until a wall-clock deadline misses a step, and one that
//! subtracts timestamps takes the step for elapsed time. Such tasks subscribe to [`ClockSteps`]. A step is a change in
//! the distance between the two clocks. A suspend also counts as one.

use std::sync::{LazyLock, Once};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::sync::watch;

/// Certificates and tokens tolerate smaller changes.
const STEP_MIN_MS: u64 = 5000;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

static START: LazyLock<Instant> = LazyLock::new(Instant::now);
/// The wall-clock time of `START` in Unix milliseconds, as of the last step.
static ORIGIN_MS: LazyLock<watch::Sender<i64>> = LazyLock::new(|| watch::Sender::new(measure_origin_ms()));
static IS_TRUSTED: LazyLock<watch::Sender<bool>> = LazyLock::new(|| watch::Sender::new(true));

fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn measure_origin_ms() -> i64 {
    loop {
        let before = START.elapsed();
        let wall = unix_time();

        // A pause between the two readings is not a step.
        if START.elapsed() < before + POLL_INTERVAL {
            return wall.as_millis() as i64 - before.as_millis() as i64;
        }
    }
}

fn poll() {
    ORIGIN_MS.send_if_modified(|origin_ms| {
        let step_ms = measure_origin_ms() - *origin_ms;
        if step_ms.unsigned_abs() < STEP_MIN_MS {
            return false;
        }

        tracing::warn!(seconds = step_ms / 1000, "the system clock jumped; renewing credentials and timers");
        *origin_ms += step_ms;
        true
    });
}

/// A subscription to the steps of the wall clock.
pub struct ClockSteps {
    origin_ms: watch::Receiver<i64>,
    seen_ms: i64,
}

impl ClockSteps {
    /// The first subscription starts a thread that compares the clocks every second.
    pub fn subscribe() -> ClockSteps {
        static POLLER: Once = Once::new();
        POLLER.call_once(|| {
            let spawned = std::thread::Builder::new().name("clock".into()).spawn(|| {
                loop {
                    std::thread::sleep(POLL_INTERVAL);
                    poll();
                }
            });
            if let Err(error) = spawned {
                tracing::error!("cannot watch the system clock; restart this service after setting it: {error}");
            }
        });

        poll();
        let origin_ms = ORIGIN_MS.subscribe();
        let seen_ms = *origin_ms.borrow();
        ClockSteps { origin_ms, seen_ms }
    }

    /// Compares the clocks now, and returns the milliseconds by which the wall clock has stepped since the last result.
    pub fn take(&mut self) -> Option<i64> {
        poll();
        let origin_ms = *self.origin_ms.borrow_and_update();
        Some(origin_ms - std::mem::replace(&mut self.seen_ms, origin_ms)).filter(|step_ms| *step_ms != 0)
    }

    /// Waits for a step, and returns its milliseconds. Cancel safe.
    pub async fn stepped(&mut self) -> i64 {
        while self.origin_ms.changed().await.is_ok() {
            if let Some(step_ms) = self.take() {
                return step_ms;
            }
        }
        std::future::pending().await
    }
}

/// Whether the kernel reports that NTP has synchronized the time that this process reads. See adjtimex(2).
pub fn is_synchronized() -> bool {
    // SAFETY: a timex consists of integers, for which zero is valid.
    let mut state: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer is to a timex that outlives the call, which only reads the clock because `modes` is zero.
    let result = unsafe { libc::adjtimex(&mut state) };

    result >= 0 && result != libc::TIME_ERROR && unix_time().as_secs().abs_diff(state.time.tv_sec as u64) <= 1
}

/// Sets whether this process may take irreversible steps because of the date. The default is true.
pub fn set_trusted(is_trusted: bool) {
    IS_TRUSTED.send_replace(is_trusted);
}

/// Runs `task` once the clock is [trusted](set_trusted).
pub async fn when_trusted<T>(task: impl Future<Output = T>) -> T {
    let mut is_trusted = IS_TRUSTED.subscribe();
    while !*is_trusted.borrow_and_update() && is_trusted.changed().await.is_ok() {}
    task.await
}
