//! Who may come in at the ports: so many connections in whole, and so many from one address, so that nobody takes the places of all others.

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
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

/// How many are in from each address.
type Sources = Arc<Mutex<HashMap<IpAddr, usize>>>;

/// The places of all ports. A copy is for the same ones.
#[derive(Clone)]
pub struct Gate {
    places: Arc<Semaphore>,
    capacity: u32,
    each: usize,
    sources: Sources,
}

/// A client's place, until this is dropped.
pub struct Place {
    _permit: OwnedSemaphorePermit,
    source: IpAddr,
    sources: Sources,
}

impl Gate {
    pub fn new(bounds: &Bounds) -> Gate {
        let places = Arc::new(Semaphore::new(bounds.connections));
        Gate {
            places,
            capacity: u32::try_from(bounds.connections).unwrap_or(u32::MAX),
            each: bounds.connections_each,
            sources: Sources::default(),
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
    pub fn enter(&self, permit: OwnedSemaphorePermit, source: IpAddr) -> Option<Place> {
        // Who has one address of an IPv6 network has all of it.
        let source = if let IpAddr::V6(ip) = source { IpAddr::V6((ip.to_bits() >> 64 << 64).into()) } else { source };
        let mut sources = self.sources.lock().unwrap_or_else(PoisonError::into_inner);
        let count = sources.entry(source).or_default();
        if *count >= self.each {
            return None;
        }
        *count += 1;
        Some(Place { _permit: permit, source, sources: self.sources.clone() })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut sources = self.sources.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = sources.get_mut(&self.source) {
            *count -= 1;
            if *count == 0 {
                sources.remove(&self.source);
            }
        }
    }
}

/// A connection with its place: whoever has it last, after an upgrade too, gives the place back with it.
pub struct Guest {
    pub stream: TcpStream,
    _place: Place,
}

impl Guest {
    pub fn new(stream: TcpStream, place: Place) -> Guest {
        Guest { stream, _place: place }
    }
}

impl AsyncRead for Guest {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Guest {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
