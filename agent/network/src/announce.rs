//! Announces `LoadBalancer` Service IPs on the local network with ARP and NDP.
//!
//! The address is added to the uplink with a short lifetime, and the kernel responds for it. It expires if the agent
//! dies but survives an agent restart.

use crate::peers::Uplink;
use anyhow::{Context, Result, ensure};
use nix::sys::socket::{
    AddressFamily, LinkAddr, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn6, sendto, setsockopt, socket,
    sockopt,
};
use skiff_netlink::route::{Address, Rt};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::os::fd::AsRawFd;
use std::time::Duration;

/// How often [`crate::Network::announce`] must be called to renew the addresses.
pub const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
const ADDRESS_LIFETIME_S: u32 = 10;
/// Number of gratuitous announcements, enough to outlast the previous owner's address lifetime.
const ANNOUNCEMENTS: u32 = ADDRESS_LIFETIME_S + 2;

/// The announced addresses, with the number of announcements sent for each.
#[derive(Debug, Default)]
pub(crate) struct Announcer(BTreeMap<IpAddr, (Address, u32)>);

impl Announcer {
    /// Must run in the node's network namespace. A failure for one address does not affect the others.
    pub fn reconcile(&mut self, rt: &mut Rt, uplinks: &[Uplink], desired: &BTreeSet<IpAddr>) -> Result<()> {
        // An address that cannot be deleted expires eventually.
        self.0.retain(|ip, (address, _)| desired.contains(ip) || rt.delete_address(*address).is_err());
        let results: Vec<_> =
            desired.iter().map(|ip| self.renew(rt, uplinks, *ip).with_context(|| format!("announcing {ip}"))).collect();
        results.into_iter().collect()
    }

    fn renew(&mut self, rt: &mut Rt, uplinks: &[Uplink], ip: IpAddr) -> Result<()> {
        let uplink = uplinks
            .iter()
            .find(|uplink| uplink.subnet.is_of_family(ip))
            .context("the node has no address of that family")?;
        let address = Address::host(uplink.device, ip, libc::RT_SCOPE_HOST);
        if !self.0.contains_key(&ip) {
            let conflicts =
                |other: &Address| other.ip == ip && (other.index, other.prefix) != (address.index, address.prefix);
            let is_assigned = rt.addresses()?.iter().any(conflicts);
            ensure!(
                !is_assigned,
                "the address is already assigned to this machine; remove it from --load-balancer-pool"
            );
        }

        rt.add_expiring_address(address, ADDRESS_LIFETIME_S)?;
        let (_, announcements_sent) = self.0.entry(ip).or_insert((address, 0));
        if *announcements_sent >= ANNOUNCEMENTS {
            return Ok(());
        }
        *announcements_sent += 1;
        send(uplink.device, ip)
    }
}

/// Announces once that `device` has the address.
pub(crate) fn send(device: u32, ip: IpAddr) -> Result<()> {
    let link = link_address(device)?;
    match ip {
        IpAddr::V4(ip) => send_gratuitous_arp(&link, ip),
        IpAddr::V6(ip) => send_unsolicited_na(&link, ip),
    }
}

pub(crate) fn link_addresses() -> Result<impl Iterator<Item = LinkAddr>> {
    Ok(nix::ifaddrs::getifaddrs()?.filter_map(|device| device.address?.as_link_addr().copied()))
}

pub(crate) fn link_address(device: u32) -> Result<LinkAddr> {
    link_addresses()?.find(|link| link.ifindex() == device as usize).context("the uplink has no link-layer address")
}

/// Builds the broadcast frame of an ARP request.
pub(crate) fn arp_request(link: &LinkAddr, sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    const ARP_REQUEST_OVER_ETHERNET: &[u8] = &[8, 6, 0, 1, 8, 0, 6, 4, 0, 1];
    let mac = link.addr().unwrap_or_default();
    [&[0xff; 6], &mac, ARP_REQUEST_OVER_ETHERNET, &mac, &sender.octets(), &[0; 6], &target.octets()].concat()
}

/// Sends a gratuitous ARP request (RFC 5227, 2.3).
fn send_gratuitous_arp(link: &LinkAddr, ip: Ipv4Addr) -> Result<()> {
    let frame = arp_request(link, ip, ip);
    let socket = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, None)?;
    sendto(socket.as_raw_fd(), &frame, link, MsgFlags::MSG_DONTWAIT).map(drop).context("sending ARP")
}

/// Sends an unsolicited neighbour advertisement with the override flag (RFC 4861, 4.4 and 7.2.6).
fn send_unsolicited_na(link: &LinkAddr, ip: Ipv6Addr) -> Result<()> {
    const OVERRIDING_ADVERTISEMENT: &[u8] = &[136, 0, 0, 0, 0x20, 0, 0, 0];
    let packet = [OVERRIDING_ADVERTISEMENT, &ip.octets(), &[2, 1], &link.addr().unwrap_or_default()].concat();
    let socket = socket(AddressFamily::Inet6, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::IcmpV6)?;
    setsockopt(&socket, sockopt::Ipv6MulticastHops, &255)?;
    let all_nodes = SocketAddrV6::new(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1), 0, 0, link.ifindex() as u32);
    sendto(socket.as_raw_fd(), &packet, &SockaddrIn6::from(all_nodes), MsgFlags::MSG_DONTWAIT)
        .map(drop)
        .context("sending NDP")
}
