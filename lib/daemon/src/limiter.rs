//! Connection limiter: caps concurrent connections or requests, in total and per source address.
//!
//! A caller over the limit is rejected at once. If it waited, legitimate clients would queue behind a flood.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Minimum time between two log lines about rejections, so that a flood does not flood the log.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Counts the slots in use. Clones share the counts.
#[derive(Clone, Debug)]
pub struct Limiter {
    subject: &'static str,
    max: usize,
    max_per_source: usize,
    counts: Arc<Mutex<Counts>>,
}

#[derive(Debug, Default)]
struct Counts {
    total: usize,
    /// Only sources that hold a slot have an entry.
    by_source: HashMap<IpAddr, usize>,
    logged_at: Option<Instant>,
}

/// One unit of a [`Limiter`], released on drop.
#[derive(Debug)]
pub struct Slot {
    counts: Arc<Mutex<Counts>>,
    source: IpAddr,
}

impl Limiter {
    /// `subject` names what is counted, in the plural, for the log.
    pub fn new(subject: &'static str, max: usize, max_per_source: usize) -> Limiter {
        Limiter { subject, max, max_per_source, counts: Arc::default() }
    }

    /// Takes a slot, or returns `None` if either limit is reached.
    pub fn try_acquire(&self, source: IpAddr) -> Option<Slot> {
        let mut counts = self.counts.lock();
        let total = counts.total;
        let from_source = counts.by_source.get(&source).copied().unwrap_or_default();
        if total >= self.max || from_source >= self.max_per_source {
            if counts.logged_at.is_none_or(|logged_at| logged_at.elapsed() >= LOG_INTERVAL) {
                counts.logged_at = Some(Instant::now());
                tracing::warn!(%source, from_source, total, "rejecting {}: the limit is reached", self.subject);
            }
            return None;
        }

        counts.total += 1;
        counts.by_source.insert(source, from_source + 1);
        Some(Slot { counts: self.counts.clone(), source })
    }

    /// The number of slots in use.
    pub fn in_use(&self) -> usize {
        self.counts.lock().total
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        counts.total -= 1;
        if let Some(remaining @ 1..) = counts.by_source.remove(&self.source).map(|count| count - 1) {
            counts.by_source.insert(self.source, remaining);
        }
    }
}

/// The source that an external client counts as: its IPv4 address, or its IPv6 /64, all of which one client may hold.
pub fn source_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> 64 << 64).into()),
        address => address,
    }
}

/// A stream that holds its slots until it is dropped, also after an HTTP upgrade.
#[derive(Debug)]
pub struct Limited<S, G> {
    pub stream: S,
    _slots: G,
}

impl<S, G> Limited<S, G> {
    pub fn new(stream: S, slots: G) -> Self {
        Limited { stream, _slots: slots }
    }
}

impl<S: AsyncRead + Unpin, G: Unpin> AsyncRead for Limited<S, G> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin, G: Unpin> AsyncWrite for Limited<S, G> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, buffers)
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

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_test_support::assert_rests;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[test]
    fn limits_each_source_and_the_total() {
        let limiter = Limiter::new("connections", 5, 2);
        let acquire = |address: &str| limiter.try_acquire(source_of(address.parse().unwrap()));
        let first = (acquire("192.0.2.1").unwrap(), acquire("::ffff:192.0.2.1").unwrap());

        assert!(acquire("192.0.2.1").is_none(), "a mapped address is the same source");
        let second = (acquire("2001:db8::1").unwrap(), acquire("2001:db8::2").unwrap());
        assert!(acquire("2001:db8::3").is_none(), "a /64 is one source");

        let third = acquire("192.0.2.2").unwrap();
        assert!(acquire("192.0.2.3").is_none(), "five are in use");
        drop(first);
        assert!(acquire("192.0.2.1").is_some());

        drop((second, third));
        assert_eq!((limiter.in_use(), limiter.counts.lock().by_source.len()), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_limited_stream_rests_while_the_peer_neither_sends_nor_reads() {
        let (stream, mut peer) = tokio::io::duplex(8);
        let mut stream = Limited::new(stream, ());
        peer.write_all(b"PRI").await.unwrap();

        assert_rests(stream.read_exact(&mut [0; 64])).await;
        assert_rests(stream.write_all(&[0; 64])).await;
        assert_rests(stream.write_vectored(&[io::IoSlice::new(&[0])])).await;
    }
}
