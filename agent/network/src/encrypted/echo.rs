//! Sends ICMP echo requests to many addresses from one socket (RFC 792, RFC 4443).

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, SockaddrStorage, bind, socket};
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::time::{Duration, Instant};

/// Requests to each address, so that packet loss is not mistaken for an outage.
const TRIES: u32 = 3;

/// Returns the `targets` that do not respond within `timeout`.
pub fn silent(from: IpAddr, mut targets: BTreeSet<IpAddr>, timeout: Duration) -> io::Result<BTreeSet<IpAddr>> {
    // The kernel computes the checksum for IPv6, and returns the IP header for IPv4.
    let (family, protocol, request, reply, header) = match from {
        IpAddr::V4(_) => (AddressFamily::Inet, SockProtocol::Icmp, [8, 0, !8, !0, 0, 0, 0, 0], 0, 20),
        IpAddr::V6(_) => (AddressFamily::Inet6, SockProtocol::IcmpV6, [128, 0, 0, 0, 0, 0, 0, 0], 129, 0),
    };
    let socket = UdpSocket::from(socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?);
    bind(socket.as_raw_fd(), &SockaddrStorage::from(SocketAddr::new(from, 0)))?;

    let mut packet = [0; 64];
    for _ in 0..TRIES {
        for target in &targets {
            // The kernel rejects a packet for a peer without an endpoint, which then stays silent.
            if let Err(error) = socket.send_to(&request, (*target, 0)) {
                tracing::trace!("cannot send an echo request to {target}: {error}");
            }
        }

        let deadline = Instant::now() + timeout / TRIES;
        while !targets.is_empty() && Instant::now() < deadline {
            let remaining = deadline.saturating_duration_since(Instant::now());
            socket.set_read_timeout(Some(remaining.max(Duration::from_millis(1))))?;
            match socket.recv_from(&mut packet) {
                Ok((length, source)) if length > header && packet[header] == reply => {
                    targets.remove(&source.ip());
                }
                Err(error) if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                    return Err(error);
                }
                _ => {}
            }
        }
    }
    Ok(targets)
}
