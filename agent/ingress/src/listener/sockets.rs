//! The ingress proxy's listening sockets, tracked so that a new proxy process can take them over during an upgrade.
//!
//! Both processes then hold the same kernel socket, so no queued connection or datagram is lost. `SO_REUSEPORT` cannot
//! do that: closing one socket of a group resets its accept queue.

use nix::sys::socket::{SockType, SockaddrStorage, getsockname, getsockopt, setsockopt, sockopt};
use parking_lot::{Mutex, MutexGuard};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::sync::{Arc, Weak};
use tokio::net::{TcpListener, TcpSocket};

/// Sockets inherited from the previous process, and sockets in use. Clones share the same sets.
#[derive(Clone, Default)]
pub struct Sockets(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    inherited: Vec<OwnedFd>,
    open: Vec<Weak<OwnedFd>>,
}

/// The addresses on which a wildcard socket listens.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Families {
    /// Or only IPv4, where the kernel has no IPv6.
    Both,
    OnlyIpv6,
}

/// Keeps a socket in [`Sockets::open`]. It holds a duplicate descriptor, so drop it together with the socket.
pub type Registration = Arc<OwnedFd>;

impl Sockets {
    /// Starts with the previous process's sockets, which must be non-blocking.
    pub fn inherit(inherited: Vec<OwnedFd>) -> Sockets {
        Sockets(Arc::new(Mutex::new(State { inherited, open: Vec::new() })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Takes the inherited socket of this type that is bound to `address`. The wildcard addresses of both families
    /// match each other.
    pub fn claim(&self, kind: SockType, address: SocketAddr) -> Option<OwnedFd> {
        let is_same_address = |bound: SocketAddr| {
            let are_wildcards = bound.ip().is_unspecified() && address.ip().is_unspecified();
            bound.port() == address.port() && (bound.ip() == address.ip() || are_wildcards)
        };
        let matches =
            |fd: &OwnedFd| getsockopt(fd, sockopt::SockType) == Ok(kind) && bound_to(fd).is_some_and(is_same_address);
        let inherited = &mut self.state().inherited;
        let index = inherited.iter().position(matches)?;
        Some(inherited.swap_remove(index))
    }

    /// Closes the inherited sockets that were not claimed.
    pub fn close_unclaimed(&self) {
        self.state().inherited.clear();
    }

    /// Offers a socket to the next process for as long as the result lives.
    pub fn register(&self, socket: &impl AsFd) -> io::Result<Registration> {
        let registration = Arc::new(socket.as_fd().try_clone_to_owned()?);
        let open = &mut self.state().open;
        open.retain(|other| other.strong_count() > 0);
        open.push(Arc::downgrade(&registration));
        Ok(registration)
    }

    /// The sockets to pass to the next process.
    pub fn open(&self) -> Vec<Registration> {
        self.state().open.iter().filter_map(Weak::upgrade).collect()
    }

    /// Listens on a TCP port of every address of this machine; port 0 picks a free one.
    pub fn listen(&self, port: u16) -> io::Result<(TcpListener, Registration)> {
        self.listen_for(Families::Both, port)
    }

    /// An inherited socket for other families is closed, which frees its port.
    pub(crate) fn claim_wildcard(&self, kind: SockType, families: Families, port: u16) -> Option<OwnedFd> {
        let inherited = self.claim(kind, (Ipv4Addr::UNSPECIFIED, port).into())?;
        let is_only_ipv6 = getsockopt(&inherited, sockopt::Ipv6V6Only) == Ok(true);
        (is_only_ipv6 == (families == Families::OnlyIpv6)).then_some(inherited)
    }

    pub(crate) fn listen_for(&self, families: Families, port: u16) -> io::Result<(TcpListener, Registration)> {
        let listener = match self.claim_wildcard(SockType::Stream, families, port) {
            Some(inherited) => TcpListener::from_std(inherited.into())?,
            None => bind(families, port)?,
        };
        let registration = self.register(&listener)?;
        Ok((listener, registration))
    }
}

fn bound_to(socket: &OwnedFd) -> Option<SocketAddr> {
    let address = getsockname::<SockaddrStorage>(socket.as_raw_fd()).ok()?;
    address.as_sockaddr_in().map(|v4| (*v4).into()).or(address.as_sockaddr_in6().map(|v6| (*v6).into()))
}

fn bind(families: Families, port: u16) -> io::Result<TcpListener> {
    let (socket, unspecified) = match TcpSocket::new_v6() {
        Ok(socket) => {
            setsockopt(&socket, sockopt::Ipv6V6Only, &(families == Families::OnlyIpv6))?;
            (socket, SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)))
        }
        Err(error) if families == Families::OnlyIpv6 => return Err(error),
        Err(_) => (TcpSocket::new_v4()?, SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))),
    };

    socket.set_reuseaddr(true)?;
    socket.bind(unspecified)?;
    socket.listen(4096)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn queued_connection_survives_handover() {
        let old = Sockets::default();
        let (listener, registration) = old.listen(0).unwrap();
        let port = listener.local_addr().unwrap().port();
        let client = std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
        let new = Sockets::inherit(old.open().iter().map(|fd| fd.try_clone().unwrap()).collect());

        drop((listener, registration));
        assert!(old.open().is_empty());
        assert!(new.claim(SockType::Datagram, (Ipv4Addr::UNSPECIFIED, port).into()).is_none());
        assert!(new.claim(SockType::Stream, (Ipv4Addr::LOCALHOST, port).into()).is_none());

        let (_, from) = new.listen(port).unwrap().0.accept().await.unwrap();
        assert_eq!(from.port(), client.local_addr().unwrap().port());
    }
}
