//! Finds the other machines of a segment that have an address, with ARP or NDP.

use crate::announce::{arp_request, link_address, link_addresses};
use anyhow::Result;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{
    AddressFamily, LinkAddr, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn6, SockaddrLike as _, bind, recv,
    sendto, setsockopt, socket, sockopt,
};
use skiff_netlink::route::Mac;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::time::{Duration, Instant};

const ATTEMPTS: usize = 2;
const RESPONSE_TIME: Duration = Duration::from_millis(50);

/// Returns the MAC addresses that respond for `ip` on a device. Blocks for a tenth of a second.
pub(crate) fn owners(device: u32, ip: IpAddr) -> Result<BTreeSet<Mac>> {
    let link = link_address(device)?;
    let socket = if ip.is_ipv4() { arp_socket(&link)? } else { ndp_socket()? };
    let mut found = BTreeSet::new();

    for _ in 0..ATTEMPTS {
        solicit(&socket, &link, ip)?;
        let deadline = Instant::now() + RESPONSE_TIME;
        let mut packet = [0; 256];
        while let Some(left) = deadline.checked_duration_since(Instant::now()) {
            let timeout = PollTimeout::try_from(left + Duration::from_millis(1))?;
            let received = poll(&mut [PollFd::new(socket.as_fd(), PollFlags::POLLIN)], timeout)
                .and_then(|_| recv(socket.as_raw_fd(), &mut packet, MsgFlags::MSG_DONTWAIT));
            match received {
                Err(Errno::EAGAIN | Errno::EINTR) => {}
                length => found.extend(owner(&packet[..length?], ip)),
            }
        }
    }

    if !found.is_empty() {
        for local_address in link_addresses()?.filter_map(|link| link.addr()) {
            found.remove(&local_address);
        }
    }
    Ok(found)
}

fn arp_socket(link: &LinkAddr) -> Result<OwnedFd> {
    let socket = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, None)?;
    let raw = libc::sockaddr_ll { sll_protocol: (libc::ETH_P_ARP as u16).to_be(), ..*link.as_ref() };

    // SAFETY: the pointer is to an initialized `sockaddr_ll`, which the call copies.
    let address = unsafe { LinkAddr::from_raw(std::ptr::from_ref(&raw).cast(), None) };
    bind(socket.as_raw_fd(), &address.ok_or(Errno::EAFNOSUPPORT)?)?;
    Ok(socket)
}

fn ndp_socket() -> Result<OwnedFd> {
    let socket = socket(AddressFamily::Inet6, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::IcmpV6)?;
    setsockopt(&socket, sockopt::Ipv6MulticastHops, &255)?;
    Ok(socket)
}

/// Sends an ARP probe (RFC 5227, 2.1.1) or a neighbour solicitation (RFC 4861, 4.3).
fn solicit(socket: &OwnedFd, link: &LinkAddr, ip: IpAddr) -> nix::Result<usize> {
    const SOLICITATION: &[u8] = &[135, 0, 0, 0, 0, 0, 0, 0];
    match ip {
        IpAddr::V4(ip) => {
            sendto(socket.as_raw_fd(), &arp_request(link, Ipv4Addr::UNSPECIFIED, ip), link, MsgFlags::MSG_DONTWAIT)
        }
        IpAddr::V6(ip) => {
            let packet = [SOLICITATION, &ip.octets(), &[1, 1], &link.addr().unwrap_or_default()].concat();
            let [.., high, low] = ip.segments();
            let group = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | high, low);
            let to = SockaddrIn6::from(SocketAddrV6::new(group, 0, 0, link.ifindex() as u32));
            sendto(socket.as_raw_fd(), &packet, &to, MsgFlags::MSG_DONTWAIT)
        }
    }
}

/// Returns the MAC address that an ARP frame or a neighbour advertisement gives for `ip`.
fn owner(packet: &[u8], ip: IpAddr) -> Option<Mac> {
    let mac = match ip {
        IpAddr::V4(ip) if packet.get(28..32)? == ip.octets() => packet.get(22..28)?,
        IpAddr::V6(ip) if packet.get(8..24)? == ip.octets() && packet[0] == 136 => {
            packet[24..].chunks(8).find_map(|option| option.strip_prefix(&[2, 1]))?
        }
        _ => return None,
    };
    mac.try_into().ok()
}
