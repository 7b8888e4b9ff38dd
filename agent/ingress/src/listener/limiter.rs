//! Connection limits: a total for the node, and one per source address so that no client can exhaust it.

use skiff_daemon::limiter::{Limited, Limiter, Slot, source_of};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Limits on the resources that clients may hold on a node.
#[derive(Debug, Clone, Copy)]
pub struct ClientLimits {
    /// Concurrent connections on all ports (4096). Further ones wait in the kernel backlog.
    pub connections: usize,
    /// Concurrent connections per source address (1024). Further ones are closed immediately.
    pub connections_per_client: usize,
    /// Concurrent UDP flows on all ports (4096).
    pub flows: usize,
    /// Time allowed for the request headers, from the connection's start or the last response (20 s).
    pub head_timeout: Duration,
    /// How long a client may leave sent data unread (120 s).
    pub stall_timeout: Duration,
    /// An upgraded connection closes after this long without a byte in either direction (1 h).
    pub upgrade_idle_timeout: Duration,
}

impl Default for ClientLimits {
    fn default() -> ClientLimits {
        ClientLimits {
            connections: 4096,
            connections_per_client: 1024,
            flows: 4096,
            head_timeout: Duration::from_secs(20),
            stall_timeout: Duration::from_secs(120),
            upgrade_idle_timeout: Duration::from_secs(3600),
        }
    }
}

/// Connection slots for all ports. Clones share the same slots.
#[derive(Clone)]
pub struct ConnectionLimiter {
    slots: Arc<Semaphore>,
    capacity: u32,
    per_source: Limiter,
}

/// A client's connection, which holds its share of both limits.
pub type ClientStream = Limited<TcpStream, (OwnedSemaphorePermit, Option<Slot>)>;

impl ConnectionLimiter {
    pub fn new(limits: &ClientLimits) -> ConnectionLimiter {
        let slots = Arc::new(Semaphore::new(limits.connections));
        ConnectionLimiter {
            slots,
            capacity: u32::try_from(limits.connections).unwrap_or(u32::MAX),
            per_source: Limiter::new("Ingress connections", usize::MAX, limits.connections_per_client),
        }
    }

    /// Waits for a free slot.
    pub async fn acquire(&self) -> Option<OwnedSemaphorePermit> {
        // Without yielding if possible: an accept loop that is cancelled here would lose the connection it holds.
        match self.slots.clone().try_acquire_owned() {
            Ok(permit) => Some(permit),
            Err(_) => self.slots.clone().acquire_owned().await.ok(),
        }
    }

    /// Waits until no connection is open.
    pub async fn wait_empty(&self) {
        drop(self.slots.acquire_many(self.capacity).await);
    }

    /// Returns `None` if the source address is at its limit.
    pub fn admit(&self, source: IpAddr) -> Option<Slot> {
        self.per_source.try_acquire(source_of(source))
    }
}
