//! UDP socket bound to all local addresses. Replies must come from the address that the client used, which requires
//! packet info control messages.
//!
//! Source: ip(7), `IP_PKTINFO`; RFC 3542, section 6.

use crate::listener::sockets::{Families, Registration, Sockets};
use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{
    self, AddressFamily, ControlMessage, ControlMessageOwned, MsgFlags, SockFlag, SockType, SockaddrStorage,
    setsockopt, sockopt,
};
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd as _, OwnedFd};
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// Upper bound on the size of a datagram.
pub const DATAGRAM_BYTES_MAX: usize = 64 << 10;

/// A wildcard UDP socket that tracks the local address of each datagram.
pub struct UdpPort {
    socket: UdpSocket,
    _registration: Registration,
}

/// The endpoints of a datagram. A dual-stack socket uses IPv4-mapped IPv6 addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct UdpEndpoints {
    pub client: SocketAddr,
    pub local: IpAddr,
}

fn bind(families: Families, port: u16) -> io::Result<OwnedFd> {
    let open =
        |family| socket::socket(family, SockType::Datagram, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, None);
    let (fd, unspecified) = match open(AddressFamily::Inet6) {
        Ok(fd) => {
            setsockopt(&fd, sockopt::Ipv6V6Only, &(families == Families::OnlyIpv6))?;
            setsockopt(&fd, sockopt::Ipv6RecvPacketInfo, &true)?;
            (fd, IpAddr::from(Ipv6Addr::UNSPECIFIED))
        }
        Err(error) if families == Families::OnlyIpv6 => return Err(error.into()),
        Err(_) => {
            let fd = open(AddressFamily::Inet)?;
            setsockopt(&fd, sockopt::Ipv4PacketInfo, &true)?;
            (fd, IpAddr::from(Ipv4Addr::UNSPECIFIED))
        }
    };

    socket::bind(fd.as_raw_fd(), &SockaddrStorage::from(SocketAddr::new(unspecified, port)))?;
    Ok(fd)
}

impl UdpPort {
    /// Opens the port and returns its number; port 0 picks a free one.
    pub(crate) fn open(sockets: &Sockets, families: Families, port: u16) -> io::Result<(UdpPort, u16)> {
        let inherited = sockets.claim_wildcard(SockType::Datagram, families, port);
        let socket = UdpSocket::from_std(inherited.map_or_else(|| bind(families, port), Ok)?.into())?;
        let bound_port = socket.local_addr()?.port();
        let _registration = sockets.register(&socket)?;
        Ok((UdpPort { socket, _registration }, bound_port))
    }

    /// Receives a datagram into `buffer`, and returns its length and endpoints.
    pub async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, UdpEndpoints)> {
        let mut control = nix::cmsg_space!(in6_pktinfo);
        let read = || {
            let mut slices = [IoSliceMut::new(buffer)];
            let message: socket::RecvMsg<'_, '_, SockaddrStorage> =
                socket::recvmsg(self.socket.as_raw_fd(), &mut slices, Some(&mut control), MsgFlags::empty())?;

            let local = message.cmsgs()?.find_map(|cmsg| match cmsg {
                ControlMessageOwned::Ipv6PacketInfo(info) => Some(IpAddr::from(info.ipi6_addr.s6_addr)),
                ControlMessageOwned::Ipv4PacketInfo(info) => Some(IpAddr::from(info.ipi_addr.s_addr.to_ne_bytes())),
                _ => None,
            });
            let client = message.address.and_then(|from| {
                let ipv6 = from.as_sockaddr_in6().map(|from| SocketAddr::from(*from));
                ipv6.or_else(|| from.as_sockaddr_in().map(|from| SocketAddr::from(*from)))
            });

            let (client, local) = client.zip(local).ok_or_else(|| io::Error::other("a datagram has no addresses"))?;
            Ok((message.bytes, UdpEndpoints { client, local }))
        };

        self.socket.async_io(Interest::READABLE, read).await
    }

    /// Sends without blocking. The datagram is dropped if the send buffer is full.
    pub fn reply(&self, datagram: &[u8], endpoints: UdpEndpoints) -> nix::Result<usize> {
        let send = |packet_info: ControlMessage<'_>| {
            let destination = SockaddrStorage::from(endpoints.client);
            socket::sendmsg(
                self.socket.as_raw_fd(),
                &[IoSlice::new(datagram)],
                &[packet_info],
                MsgFlags::empty(),
                Some(&destination),
            )
        };
        match endpoints.local {
            IpAddr::V6(ip) => {
                let packet_info = in6_pktinfo { ipi6_addr: in6_addr { s6_addr: ip.octets() }, ipi6_ifindex: 0 };
                send(ControlMessage::Ipv6PacketInfo(&packet_info))
            }
            IpAddr::V4(ip) => {
                let local_address = in_addr { s_addr: u32::from_ne_bytes(ip.octets()) };
                send(ControlMessage::Ipv4PacketInfo(&in_pktinfo {
                    ipi_ifindex: 0,
                    ipi_spec_dst: local_address,
                    ipi_addr: local_address,
                }))
            }
        }
    }
}
