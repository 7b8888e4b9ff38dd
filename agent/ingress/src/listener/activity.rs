//! What one client connection is doing: its requests in flight, its site, and whether it makes progress.
//!
//! This decides when an idle connection times out, when a connection to a moving address closes, and which connections
//! a full proxy closes.

use crate::listener::eviction::Use;
use crate::listener::quota::{Charge, SiteLoad};
use nix::libc;
use parking_lot::{Mutex, MutexGuard};
use std::future::poll_fn;
use std::os::fd::RawFd;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::Instant;

#[derive(Debug)]
pub struct Activity(Mutex<State>);

#[derive(Debug)]
struct State {
    in_flight: usize,
    /// The requests in flight whose response has not begun.
    unanswered: usize,
    /// The request bodies of which the client has yet to send the next part.
    awaited_bodies: usize,
    has_served: bool,
    /// Set while the socket takes no more data.
    blocked: Option<BlockedWrite>,
    opened_at: Instant,
    /// When the last request finished, or else when the connection opened.
    idle_since: Instant,
    /// When a request last began or finished, or the client last sent or took a substantial amount of data.
    progressed_at: Instant,
    /// The site of the latest request, or else the one that the client has named.
    site: Option<Arc<SiteLoad>>,
    /// Held while a request is in flight.
    charge: Option<Charge>,
    /// The task that owns the socket.
    task: Option<AbortHandle>,
    is_evicted: bool,
}

/// Marks a request as in flight until dropped.
pub struct ActivityGuard {
    activity: Arc<Activity>,
    is_answered: bool,
}

/// Marks the connection as waiting for a part of a request's body until dropped.
pub struct AwaitedBody(Arc<Activity>);

/// A socket whose send buffer is full. Its owner withdraws this before it closes the socket.
#[derive(Clone, Copy, Debug)]
pub struct BlockedWrite {
    pub socket: RawFd,
    /// Since the connection opened.
    pub written_bytes: u64,
}

impl BlockedWrite {
    /// The bytes that the client has acknowledged (tcp(7), `SIOCOUTQ`).
    fn delivered_bytes(self) -> Option<u64> {
        let mut queued_bytes: libc::c_int = 0;
        // SAFETY: the int outlives the call.
        let result = unsafe { libc::ioctl(self.socket, libc::TIOCOUTQ, &mut queued_bytes) };
        (result == 0).then(|| self.written_bytes.saturating_sub(queued_bytes.unsigned_abs().into()))
    }
}

/// A connection's state at one moment.
pub struct Observation {
    pub usage: Use,
    pub waiting_since: Instant,
    pub opened_at: Instant,
    /// All that the client has received, if a write to it is blocked.
    pub delivered_bytes: Option<u64>,
    pub site: Option<Arc<SiteLoad>>,
}

impl State {
    fn usage(&self) -> Use {
        if self.unanswered > self.awaited_bodies {
            Use::AwaitsPod
        } else if self.in_flight > 0 || self.blocked.is_some() {
            Use::Transfers
        } else if self.has_served {
            Use::BetweenRequests
        } else {
            Use::Opening
        }
    }

    /// Only a request is progress for an idle connection. Otherwise, a stream of HTTP/2 pings would protect it.
    fn waiting_since(&self) -> Instant {
        if self.usage().is_idle() { self.idle_since } else { self.progressed_at }
    }
}

impl Activity {
    pub fn new() -> Arc<Activity> {
        let now = Instant::now();
        Arc::new(Activity(Mutex::new(State {
            in_flight: 0,
            unanswered: 0,
            awaited_bodies: 0,
            has_served: false,
            blocked: None,
            opened_at: now,
            idle_since: now,
            progressed_at: now,
            site: None,
            charge: None,
            task: None,
            is_evicted: false,
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    pub fn begin(self: &Arc<Activity>) -> ActivityGuard {
        let mut state = self.state();
        state.in_flight += 1;
        state.unanswered += 1;
        state.progressed_at = Instant::now();
        ActivityGuard { activity: self.clone(), is_answered: false }
    }

    pub fn await_body(self: &Arc<Activity>) -> AwaitedBody {
        self.state().awaited_bodies += 1;
        AwaitedBody(self.clone())
    }

    pub fn note_progress(&self) {
        self.state().progressed_at = Instant::now();
    }

    pub fn set_blocked(&self, blocked: Option<BlockedWrite>) {
        self.state().blocked = blocked;
    }

    /// Names the connection's first task, unless that has already passed the socket on.
    pub fn set_first_task(&self, task: AbortHandle) {
        self.state().task.get_or_insert(task);
    }

    pub fn pass_to_task(&self, task: AbortHandle) {
        self.state().task = Some(task);
    }

    /// Returns the connection's site if `is_wanted` accepts it, and otherwise stores the one from `find`.
    pub fn enter_site(
        &self,
        is_wanted: impl FnOnce(&SiteLoad) -> bool,
        find: impl FnOnce() -> Arc<SiteLoad>,
    ) -> Arc<SiteLoad> {
        let mut state = self.state();
        if !state.site.as_deref().is_some_and(is_wanted) {
            state.site = None;
            state.charge = None;
        }
        state.site.get_or_insert_with(find).clone()
    }

    pub fn is_charged(&self) -> bool {
        self.state().charge.is_some()
    }

    /// Holds the charge until no request is in flight. False if the connection is about to be closed, in which case its
    /// client may repeat the request on another one.
    pub fn hold(&self, charge: Charge) -> bool {
        let mut state = self.state();
        if !state.is_evicted {
            state.charge = Some(charge);
        }
        !state.is_evicted
    }

    /// `None` once the connection is evicted.
    pub fn observe(&self) -> Option<Observation> {
        let state = self.state();
        if state.is_evicted {
            return None;
        }
        Some(Observation {
            usage: state.usage(),
            waiting_since: state.waiting_since(),
            opened_at: state.opened_at,
            delivered_bytes: state.blocked.and_then(BlockedWrite::delivered_bytes),
            site: state.site.clone(),
        })
    }

    /// Closes the connection, unless it has moved on since it was observed. Returns whether it did.
    pub fn evict(&self, observed: &Observation) -> bool {
        let mut state = self.state();
        let is_unchanged = state.usage() == observed.usage && state.waiting_since() == observed.waiting_since;
        let Some(task) = state.task.take_if(|_| is_unchanged) else { return false };

        state.is_evicted = true;
        state.charge = None;
        drop(state);
        task.abort();
        true
    }

    pub fn is_evicted(&self) -> bool {
        self.state().is_evicted
    }

    /// The current time if a request is in flight.
    pub fn idle_since(&self) -> Instant {
        let state = self.state();
        if state.in_flight == 0 { state.idle_since } else { Instant::now() }
    }

    /// Waits until the connection has been idle for `limit`.
    pub async fn idle(&self, limit: Duration) {
        let mut timer = pin!(tokio::time::sleep_until(self.idle_since() + limit));
        poll_fn(|cx| {
            // Each request polls the connection's task anyway. Postponing the timer then saves a wakeup.
            let deadline = self.idle_since() + limit;
            if deadline > timer.deadline() {
                timer.as_mut().reset(deadline);
            }
            ready!(timer.as_mut().poll(cx));
            Poll::Ready(())
        })
        .await;
    }
}

impl ActivityGuard {
    /// Notes that the response has begun.
    pub fn answer(&mut self) {
        if !std::mem::replace(&mut self.is_answered, true) {
            let mut state = self.activity.state();
            state.unanswered -= 1;
            state.progressed_at = Instant::now();
        }
    }
}

impl Drop for ActivityGuard {
    fn drop(&mut self) {
        let mut state = self.activity.state();
        state.in_flight -= 1;
        state.unanswered -= usize::from(!self.is_answered);
        state.has_served |= self.is_answered;
        state.idle_since = Instant::now();
        state.progressed_at = state.idle_since;
        if state.in_flight == 0 {
            state.charge = None;
        }
    }
}

impl Drop for AwaitedBody {
    fn drop(&mut self) {
        self.0.state().awaited_bodies -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_test_support::count_polls;

    const LIMIT: Duration = Duration::from_secs(20);

    #[tokio::test(start_paused = true)]
    async fn the_idle_timer_wakes_once_for_each_limit() {
        let activity = Activity::new();
        let request = activity.begin();
        let mut idle = pin!(activity.idle(LIMIT));

        let polled = count_polls(LIMIT * 7 / 2, &mut idle).await;
        assert_eq!((polled.polls, polled.output), (4, None));

        drop(request);
        let finished = Instant::now();
        let polled = count_polls(2 * LIMIT, &mut idle).await;
        assert_eq!((polled.polls, polled.output, finished.elapsed()), (2, Some(()), LIMIT));
    }

    #[test]
    fn only_a_complete_request_waits_for_its_pod() {
        let activity = Activity::new();
        let usage = || activity.observe().unwrap().usage;
        assert_eq!(usage(), Use::Opening);

        let mut request = activity.begin();
        let body = activity.await_body();
        assert_eq!(usage(), Use::Transfers);
        drop(body);
        assert_eq!(usage(), Use::AwaitsPod);
        request.answer();
        assert_eq!(usage(), Use::Transfers);

        activity.set_blocked(Some(BlockedWrite { socket: -1, written_bytes: 0 }));
        drop(request);
        assert_eq!(usage(), Use::Transfers, "the end of the response is still in a buffer");
        activity.set_blocked(None);
        assert_eq!(usage(), Use::BetweenRequests);
    }
}
