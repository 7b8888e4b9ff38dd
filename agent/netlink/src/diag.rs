//! Lists listening TCP sockets (sock_diag(7)). Unlike `/proc/net/tcp`, that does not walk the kernel's table of
//! connections, which takes milliseconds even if it is empty.

use crate::socket::{Result, Socket};
use crate::wire::Message;
use std::net::{IpAddr, SocketAddr};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const TCP_LISTEN: u32 = 10;
/// The size of `struct inet_diag_req_v2`.
const REQUEST_BYTES: usize = 56;

/// Those of the calling thread's network namespace. A kernel without the module `tcp_diag` may return none.
pub fn tcp_listeners() -> Result<Vec<SocketAddr>> {
    let mut socket = Socket::diagnostics()?;
    let mut listeners = Vec::new();

    for family in [libc::AF_INET, libc::AF_INET6] {
        let mut request = [0; REQUEST_BYTES];
        request[..2].copy_from_slice(&[family as u8, libc::IPPROTO_TCP as u8]);
        request[4..8].copy_from_slice(&(1_u32 << TCP_LISTEN).to_ne_bytes());

        let mut message = Message::new(SOCK_DIAG_BY_FAMILY, 0);
        message.raw(&request);
        socket.dump("list the listening sockets", message, |_, payload| listeners.extend(local_address(payload)))?;
    }
    Ok(listeners)
}

/// Reads a `struct inet_diag_msg`.
fn local_address(message: &[u8]) -> Option<SocketAddr> {
    let port = u16::from_be_bytes(*message.get(4..)?.first_chunk()?);
    let address = message.get(8..)?;

    let ip = match i32::from(message[0]) {
        libc::AF_INET => IpAddr::from(*address.first_chunk::<4>()?),
        _ => IpAddr::from(*address.first_chunk::<16>()?).to_canonical(),
    };
    Some(SocketAddr::new(ip, port))
}
