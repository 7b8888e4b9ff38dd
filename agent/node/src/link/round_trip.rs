//! Measures the round trip to each server, from which the timeouts of a distant one follow.

use skiff_client::grpc::TlsStream;
use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::sync::Weak;
use std::time::Duration;

/// Linux may delay an acknowledgement by 40 ms, which the smoothed round trip includes.
const ACK_DELAY_MAX: Duration = Duration::from_millis(50);

/// The socket of a channel's latest connection. It stays open until this is dropped.
pub(super) type ObservedSocket = parking_lot::Mutex<Option<OwnedFd>>;

/// The round trip of the latest connection to each server, by address.
#[derive(Default)]
pub(super) struct RoundTrips(parking_lot::Mutex<HashMap<String, Duration>>);

impl RoundTrips {
    /// Measures a new connection, and gives its socket to the observer.
    pub fn record(&self, addr: String, stream: &TlsStream, observer: &Weak<ObservedSocket>) -> io::Result<()> {
        let socket = stream.get_ref().0.as_fd();
        self.0.lock().insert(addr, round_trip(socket)?);

        if let Some(observer) = observer.upgrade() {
            *observer.lock() = Some(socket.try_clone_to_owned()?);
        }
        Ok(())
    }

    /// How much longer a connection to this server may be silent because of its distance.
    pub fn allowance(&self, addr: &str) -> Duration {
        skiff_proto::round_trip::allowance(self.0.lock().get(addr).copied().unwrap_or_default())
    }
}

/// The current round trip of a channel, or zero while it is unknown.
pub(super) fn observed_ms(socket: &ObservedSocket) -> u32 {
    let measured = socket.lock().as_ref().and_then(|socket| round_trip(socket.as_fd()).ok());
    measured.unwrap_or_default().as_millis() as u32
}

/// The shortest round trip so far, or the recent ones if the path has become slower. The kernels respond to each other,
/// so a busy process does not add to this.
fn round_trip(socket: BorrowedFd<'_>) -> io::Result<Duration> {
    // SAFETY: the struct consists of integers.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut length = size_of_val(&info) as libc::socklen_t;
    // SAFETY: the kernel writes at most `length` bytes.
    nix::Error::result(unsafe {
        libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast(), &raw mut length)
    })?;

    // All bits are set before the first sample.
    let shortest_us = if info.tcpi_min_rtt == u32::MAX { 0 } else { info.tcpi_min_rtt };
    let smoothed = Duration::from_micros(info.tcpi_rtt.into());
    Ok(Duration::from_micros(shortest_us.into()).max(smoothed.saturating_sub(ACK_DELAY_MAX)))
}
