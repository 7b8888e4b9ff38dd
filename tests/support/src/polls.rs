//! Counts the polls of a future that has nothing to do, to show that its waiting costs nothing.
//!
//! A future that wakes itself returns correct results, so no other assertion notices it. It also stops Tokio's paused
//! clock, which advances only while every task waits, and so a test that sleeps beside it would hang.

use crate::TIMEOUT;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// More polls than any future needs for what a test sends it.
const POLLS_MAX: usize = 10_000;

/// What [`count_polls`] observed.
#[derive(Debug)]
pub struct Polled<T> {
    /// The first poll, and one for each wakeup.
    pub polls: usize,
    /// The future's output, if it finished in time.
    pub output: Option<T>,
}

/// Drives `work` until it finishes, or until the clock has advanced by `span`. Panics if `work` or another task spins.
///
/// The test must pause the clock, as with `#[tokio::test(start_paused = true)]`. Pass `&mut` of a pinned future to
/// continue it afterwards, and `std::future::poll_fn` for a poll function.
pub async fn count_polls<T>(span: Duration, work: impl Future<Output = T>) -> Polled<T> {
    let started = Instant::now();
    let mut work = pin!(work);
    let mut polls = 0;
    let counted = poll_fn(|cx| -> Poll<T> {
        polls += 1;
        assert!(polls <= POLLS_MAX, "the future spins: {POLLS_MAX} polls in {:?} of the clock", started.elapsed());
        work.as_mut().poll(cx)
    });

    // A plain thread, because the clock would not advance beside a blocking task either.
    let (_running, finished) = mpsc::channel::<()>();
    let (alarm, stalled) = oneshot::channel();
    std::thread::spawn(move || {
        finished.recv_timeout(TIMEOUT) == Err(RecvTimeoutError::Timeout) && alarm.send(()).is_ok()
    });

    let output = tokio::select! {
        biased;
        () = tokio::time::sleep_until(started + span) => None,
        _ = stalled => panic!("the clock does not advance: another task spins or blocks, or the clock is not paused"),
        output = counted => Some(output),
    };
    Polled { polls, output }
}

/// Panics unless `work` waits for an hour of the paused clock without a wakeup.
pub async fn assert_rests<T>(work: impl Future<Output = T>) {
    let polled = count_polls(Duration::from_secs(3600), work).await;

    assert!(polled.output.is_none(), "the future finished, although it has nothing to do");
    assert_eq!(polled.polls, 1, "the future was woken, although it has nothing to do");
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn each_wakeup_counts() {
        let mut ticks = pin!(async {
            for _ in 0..5 {
                tokio::time::sleep(2 * SECOND).await;
            }
        });

        let polled = count_polls(5 * SECOND, &mut ticks).await;
        assert_eq!((polled.polls, polled.output), (3, None));

        let polled = count_polls(60 * SECOND, &mut ticks).await;
        assert_eq!((polled.polls, polled.output), (4, Some(())));

        assert_rests(std::future::pending::<()>()).await;
    }

    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "the future spins")]
    async fn a_future_that_wakes_itself_fails_instead_of_hanging() {
        assert_rests(poll_fn(|cx| {
            cx.waker().wake_by_ref();
            Poll::<()>::Pending
        }))
        .await;
    }
}
