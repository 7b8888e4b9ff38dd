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
        self.sleep_until(Instant::now() + duration)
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
