//! Who may come in at the ports: so many connections in whole, and so many from one address, so that nobody takes the places of all others.

use skiff_daemon::limiter::{Limited, Limiter, Slot, source_of};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// How much of a node its clients may hold.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// Connections at once, on all ports (4096). Beyond them the kernel lets some wait.
    pub connections: usize,
    /// Those of them that come from one address (1024); further ones are closed at once.
    pub connections_each: usize,
    /// Flows of UDP at once, on all ports (4096).
    pub flows: usize,
    /// From its beginning, or from the last answer on, a connection has this long to bring the head of a request (20 s).
    pub head_timeout: Duration,
    /// For so long a client may take nothing of what is sent to it (120 s).
    pub stall_timeout: Duration,
    /// An upgraded connection closes after this long without a byte in either direction (1 h).
    pub upgrade_idle_timeout: Duration,
}

impl Default for Bounds {
    fn default() -> Bounds {
        Bounds {
            connections: 4096,
            connections_each: 1024,
            flows: 4096,
            head_timeout: Duration::from_secs(20),
            stall_timeout: Duration::from_secs(120),
            upgrade_idle_timeout: Duration::from_secs(3600),
        }
    }
}

/// The places of all ports. A copy is for the same ones.
#[derive(Clone)]
pub struct Gate {
    places: Arc<Semaphore>,
    capacity: u32,
    per_source: Limiter,
}

/// A client's connection, which holds its share of both limits.
pub type Guest = Limited<TcpStream, (OwnedSemaphorePermit, Slot)>;

impl Gate {
    pub fn new(bounds: &Bounds) -> Gate {
        let places = Arc::new(Semaphore::new(bounds.connections));
        Gate {
            places,
            capacity: u32::try_from(bounds.connections).unwrap_or(u32::MAX),
            per_source: Limiter::new("Ingress connections", usize::MAX, bounds.connections_each),
        }
    }

    /// Waits until there is room for anybody.
    pub async fn room(&self) -> Option<OwnedSemaphorePermit> {
        // Without yielding if possible: an accept loop that is cancelled here would lose the connection it holds.
        match self.places.clone().try_acquire_owned() {
            Ok(permit) => Some(permit),
            Err(_) => self.places.clone().acquire_owned().await.ok(),
        }
    }

    /// Waits until no connection is open.
    pub async fn emptied(&self) {
        drop(self.places.acquire_many(self.capacity).await);
    }

    /// None where enough are in from the same address.
    pub fn enter(&self, permit: OwnedSemaphorePermit, source: IpAddr) -> Option<(OwnedSemaphorePermit, Slot)> {
        Some((permit, self.per_source.try_acquire(source_of(source))?))
    }
}
