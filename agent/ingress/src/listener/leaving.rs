//! Closes the HTTP connections to an address that is about to move to another machine, which would reset them.
//!
//! A connection closes after its next response, which tells the client so. An idle one gets a moment for that, because
//! closing it races with the client's next request.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// How long an idle connection stays open. A connection that is still in its handshake has this long too.
const IDLE_GRACE: Duration = Duration::from_millis(300);

/// The address that is leaving this machine. Each HTTP connection that it may concern holds a receiver.
#[derive(Default)]
pub struct Leaving {
    address: watch::Sender<Option<IpAddr>>,
    /// Whether any address has ever been leaving. Until then, responses need not take the channel's lock.
    has_begun: AtomicBool,
}

/// Connections to the address close for as long as this lives.
pub struct Departure(watch::Sender<Option<IpAddr>>);

impl Leaving {
    pub fn begin(&self, address: IpAddr) -> Departure {
        self.has_begun.store(true, Ordering::Relaxed);
        self.address.send_replace(Some(address));
        Departure(self.address.clone())
    }

    pub fn includes(&self, local: IpAddr) -> bool {
        self.has_begun.load(Ordering::Relaxed) && *self.address.borrow() == Some(local.to_canonical())
    }

    /// Counts a connection to `local` as open until the result is dropped.
    pub fn track(&self, local: IpAddr) -> Tracked {
        Tracked { local: local.to_canonical(), address: Some(self.address.subscribe()) }
    }
}

impl Departure {
    /// Waits until the last HTTP connection to the address has closed. The caller sets the deadline.
    pub async fn closed(&self) {
        tokio::time::sleep(IDLE_GRACE).await;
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
    address: Option<watch::Receiver<Option<IpAddr>>>,
}

impl Tracked {
    /// Completes when the connection must close even if it is idle.
    pub async fn due(&mut self) {
        let leaving = match &mut self.address {
            Some(address) => address.wait_for(Option::is_some).await.ok().and_then(|address| *address),
            None => None,
        };
        if leaving != Some(self.local) {
            self.address = None;
            return std::future::pending().await;
        }

        tokio::time::sleep(IDLE_GRACE).await;
    }
}
