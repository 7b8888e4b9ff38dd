//! Idle tracking for the ingress proxy's client connections. HTTP/2 needs this because pings would hold an idle
//! connection open indefinitely. It also decides when a connection to a moving address closes.

use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Tracks the requests in flight on one connection.
pub struct Activity(Mutex<State>);

struct State {
    in_flight: usize,
    /// When the last request finished, or else when the connection opened.
    since: Instant,
}

/// Marks a request as in flight until dropped.
pub struct ActivityGuard(Arc<Activity>);

impl Activity {
    pub fn new() -> Arc<Activity> {
        Arc::new(Activity(Mutex::new(State { in_flight: 0, since: Instant::now() })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    pub fn begin(self: &Arc<Activity>) -> ActivityGuard {
        self.state().in_flight += 1;
        ActivityGuard(self.clone())
    }

    /// The current time if a request is in flight.
    pub fn idle_since(&self) -> Instant {
        let state = self.state();
        if state.in_flight == 0 { state.since } else { Instant::now() }
    }

    /// Waits until the connection has been idle for `limit`.
    pub async fn idle(&self, limit: Duration) {
        loop {
            let since = self.idle_since();
            if since.elapsed() >= limit {
                return;
            }
            tokio::time::sleep_until(since + limit).await;
        }
    }
}

impl Drop for ActivityGuard {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.in_flight -= 1;
        state.since = Instant::now();
    }
}
