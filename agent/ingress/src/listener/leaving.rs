//! Closes the HTTP connections to an address that is about to move to another machine, which would reset them.
//!
//! A connection closes after its next response, which tells the client so. Closing an idle one races with the client's
//! next request. Most clients take the connection that they used last, so the unused ones close at once, and the others
//! get time for one more request.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// A connection that is still in its handshake is not tracked yet, and has this long to finish it.
const HANDSHAKE_GRACE: Duration = Duration::from_millis(300);
/// A connection is unused if it has been idle for this long when the move begins.
const UNUSED_AFTER: Duration = Duration::from_millis(250);
/// How long any other idle connection stays open. At a steady rate, a client uses them all up in half of this time.
const IDLE_GRACE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy)]
struct Move {
    address: IpAddr,
    began: Instant,
}

impl Move {
    /// When to close a connection that gets no further request.
    fn closing_time(self, idle_since: Instant) -> Instant {
        if idle_since + UNUSED_AFTER <= self.began { self.began } else { self.began.max(idle_since) + IDLE_GRACE }
    }
}

/// The address that is leaving this machine. Each HTTP connection that it may concern holds a receiver.
#[derive(Default)]
pub struct Leaving {
    current: watch::Sender<Option<Move>>,
    /// Whether any address has ever been leaving. Until then, responses need not take the channel's lock.
    has_begun: AtomicBool,
}

/// Connections to the address close for as long as this lives.
pub struct Departure(watch::Sender<Option<Move>>);

impl Leaving {
    pub fn begin(&self, address: IpAddr) -> Departure {
        self.has_begun.store(true, Ordering::Relaxed);
        self.current.send_replace(Some(Move { address, began: Instant::now() }));
        Departure(self.current.clone())
    }

    pub fn includes(&self, local: IpAddr) -> bool {
        self.has_begun.load(Ordering::Relaxed)
            && self.current.borrow().is_some_and(|current| current.address == local.to_canonical())
    }

    /// Counts a connection to `local` as open until the result is dropped.
    pub fn track(&self, local: IpAddr) -> Tracked {
        Tracked { local: local.to_canonical(), current: Some(self.current.subscribe()) }
    }
}

impl Departure {
    /// Waits until the last HTTP connection to the address has closed. The caller sets the deadline.
    pub async fn closed(&self) {
        tokio::time::sleep(HANDSHAKE_GRACE).await;
        self.0.closed().await;
    }
}

impl Drop for Departure {
    fn drop(&mut self) {
        self.0.send_replace(None);
    }
}

/// One connection's view of [`Leaving`].
pub struct Tracked {
    local: IpAddr,
    /// `None` once it is known that the connection uses another address.
    current: Option<watch::Receiver<Option<Move>>>,
}

impl Tracked {
    /// Completes when the connection must close even if it is idle. Calls `idle_since` once the move has begun.
    pub async fn due(&mut self, idle_since: impl FnOnce() -> Instant) {
        let begun = match &mut self.current {
            Some(current) => current.wait_for(Option::is_some).await.ok().and_then(|current| *current),
            None => None,
        };
        let Some(begun) = begun.filter(|begun| begun.address == self.local) else {
            self.current = None;
            return std::future::pending().await;
        };

        tokio::time::sleep_until(begun.closing_time(idle_since())).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unused_connections_close_before_the_others() {
        let start = Instant::now();
        let at = |millisecond| start + Duration::from_millis(millisecond);
        let begun = Move { address: [192, 0, 2, 1].into(), began: at(1000) };

        for (idle_since, closes) in [(0, 1000), (750, 1000), (751, 1500), (1000, 1500), (1400, 1900)] {
            assert_eq!(begun.closing_time(at(idle_since)), at(closes), "idle since {idle_since} ms");
        }
    }
}
