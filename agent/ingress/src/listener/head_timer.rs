//! The timer for hyper's header timeout on one HTTP/1 connection.
//!
//! hyper creates a sleep for each request. Here they all postpone one Tokio timer, which needs neither the lock of the
//! timer wheel nor a system call to wake the runtime.

use hyper::rt::{Sleep, Timer};
use parking_lot::{Mutex, MutexGuard};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// Supports one sleep at a time: a new one replaces the deadline of the last.
#[derive(Clone)]
pub struct HeadTimer(Arc<Mutex<State>>);

struct State {
    sleep: Pin<Box<tokio::time::Sleep>>,
    is_first: bool,
}

impl HeadTimer {
    /// The first sleep ends at `deadline`, because the wait for that head began before hyper had the connection.
    pub fn new(deadline: tokio::time::Instant) -> HeadTimer {
        HeadTimer(Arc::new(Mutex::new(State { sleep: Box::pin(tokio::time::sleep_until(deadline)), is_first: true })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl Timer for HeadTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        let mut state = self.state();
        if !std::mem::take(&mut state.is_first) {
            state.sleep.as_mut().reset(deadline.into());
        }
        Box::pin(self.clone())
    }
}

impl Sleep for HeadTimer {}

impl Future for HeadTimer {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.state().sleep.as_mut().poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_test_support::count_polls;

    #[tokio::test(start_paused = true)]
    async fn the_first_sleep_keeps_its_deadline_and_each_wakes_once() {
        let started = tokio::time::Instant::now();
        let timer = HeadTimer::new(started + Duration::from_secs(5));

        for (requested, expected) in [(20, 5), (25, 25)] {
            let sleep = timer.sleep_until(started.into_std() + Duration::from_secs(requested));
            let polled = count_polls(Duration::from_secs(60), sleep).await;
            assert_eq!((polled.polls, started.elapsed().as_secs()), (2, expected));
        }
    }
}
