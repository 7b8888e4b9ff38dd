//! Links, addresses, routes and neighbours of a network namespace (rtnetlink(7)).

use crate::wire::{self, Message};
use crate::{Cidr, Result, socket::Socket};
use std::net::IpAddr;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::time::{Duration, Instant};

const CREATE: i32 = libc::NLM_F_CREATE | libc::NLM_F_EXCL;
const REPLACE: i32 = libc::NLM_F_CREATE | libc::NLM_F_REPLACE;
const IFLA_LINKINFO: u16 = libc::IFLA_LINKINFO;
const IFLA_INFO_KIND: u16 = 1;
const IFLA_INFO_DATA: u16 = 2;
const IFLA_VXLAN_LOCAL: u16 = 4;
const IFLA_VXLAN_LOCAL6: u16 = 17;
const VETH_INFO_PEER: u16 = 1;
const IFINFO_LENGTH: usize = 16;
const UP: u32 = libc::IFF_UP as u32;
const OPERATIONAL: &[u8] = &[libc::IF_OPER_UP as u8];
const WORKER_POLL_INTERVAL: Duration = Duration::from_millis(1);
const WORKER_TIMEOUT: Duration = Duration::from_millis(200);

/// A link-layer address.
pub type Mac = [u8; 6];

/// A network device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Link {
    pub index: u32,
    pub name: String,
    /// The device's free-form alias, which lets a restarted owner identify it.
    pub alias: String,
    pub mac: Option<Mac>,
    pub mtu: u32,
    pub up: bool,
    /// The outer source address of a VXLAN device.
    pub tunnel_source: Option<IpAddr>,
}

/// A permanent neighbour entry, or a forwarding entry of a VXLAN device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Neighbour {
    pub device: u32,
    /// In a forwarding entry, the remote machine.
    pub ip: IpAddr,
    pub mac: Mac,
}

/// One end of a veth pair to create.
#[derive(Debug, Clone, Copy)]
pub struct VethEnd<'a> {
    pub name: &'a str,
    pub mac: Option<Mac>,
    /// The namespace to create it in. `None` means the socket's namespace.
    pub namespace: Option<BorrowedFd<'a>>,
}

/// An address on a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Address {
    pub index: u32,
    pub ip: IpAddr,
    pub prefix: u8,
    /// `RT_SCOPE_HOST` prevents it from being chosen as a source address.
    pub scope: u8,
}

impl Address {
    /// A single address with a full-length prefix.
    pub fn host(index: u32, ip: IpAddr, scope: u8) -> Address {
        Address { index, ip, prefix: Cidr::host(ip).prefix(), scope }
    }
}

/// A route in the main table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    pub to: Cidr,
    pub device: Option<u32>,
    pub via: Option<IpAddr>,
    /// The preferred source address.
    pub source: Option<IpAddr>,
    /// The route's origin (rtm_protocol), which lets an owner find its routes.
    pub protocol: u8,
    /// `RTN_UNICAST`, or `RTN_UNREACHABLE` to reject packets immediately.
    pub kind: u8,
    /// The gateway is directly reachable even though no subnet covers it.
    pub onlink: bool,
    /// The route's MTU, if it is lower than the device's.
    pub mtu: Option<u32>,
}

impl Route {
    /// A directly connected route on a device.
    pub fn direct(to: Cidr, device: u32, protocol: u8) -> Route {
        Route {
            to,
            device: Some(device),
            via: None,
            source: None,
            protocol,
            kind: libc::RTN_UNICAST,
            onlink: false,
            mtu: None,
        }
    }
}

/// An rtnetlink client for the namespace in which it was opened.
#[derive(Debug)]
pub struct Rt {
    socket: Socket,
}

impl Rt {
    pub fn open() -> Result<Rt> {
        Ok(Rt { socket: Socket::route()? })
    }

    pub fn links(&mut self) -> Result<Vec<Link>> {
        let mut links = Vec::new();
        let mut message = Message::new(libc::RTM_GETLINK, 0);
        message.raw(&[0; IFINFO_LENGTH]);
        self.socket.dump("list the network devices", message, |_, payload| links.extend(parse_link(payload)))?;
        Ok(links)
    }

    /// Looks up a device by name.
    pub fn link(&mut self, name: &str) -> Result<Option<Link>> {
        let mut message = Message::new(libc::RTM_GETLINK, 0);
        message.raw(&[0; IFINFO_LENGTH]).text(libc::IFLA_IFNAME, name);
        let mut link = None;
        ignore_not_found(
            self.socket.query(&format!("find the device {name}"), message, |payload| link = parse_link(payload)),
        )?;
        Ok(link)
    }

    /// Waits until a device that has just got its carrier can send. Until a kernel worker has handled that event, the
    /// veth end that came up first drops every packet. Recent kernels handle it as part of the first query.
    pub fn wait_for_carrier(&mut self, name: &str) -> Result<()> {
        wait_for_worker(|| self.is_operational(name))
    }

    /// Waits until a new address receives packets. For IPv6, a kernel worker adds its local route.
    pub fn wait_for_address(&mut self, ip: IpAddr) -> Result<()> {
        wait_for_worker(|| Ok(self.table_towards(ip)? == Some(libc::RT_TABLE_LOCAL.into())))
    }

    fn is_operational(&mut self, name: &str) -> Result<bool> {
        let mut message = Message::new(libc::RTM_GETLINK, 0);
        message.raw(&[0; IFINFO_LENGTH]).text(libc::IFLA_IFNAME, name);

        let mut is_operational = false;
        self.socket.query(&format!("read the state of the device {name}"), message, |payload| {
            let attributes = payload.get(IFINFO_LENGTH..).unwrap_or_default();
            is_operational = wire::find(attributes, libc::IFLA_OPERSTATE) == Some(OPERATIONAL);
        })?;
        Ok(is_operational)
    }

    /// Creates a veth pair. Each end can be created directly in a different namespace.
    pub fn add_veth(&mut self, first: VethEnd<'_>, second: VethEnd<'_>, mtu: u32, alias: &str) -> Result<()> {
        let mut message = Message::new(libc::RTM_NEWLINK, CREATE);
        message.raw(&[0; IFINFO_LENGTH]);
        write_veth_end(&mut message, &first, mtu);
        message.nest(IFLA_LINKINFO, |info| {
            info.attr(IFLA_INFO_KIND, b"veth").nest(IFLA_INFO_DATA, |data| {
                data.nest(VETH_INFO_PEER, |peer| {
                    peer.raw(&[0; IFINFO_LENGTH]);
                    write_veth_end(peer, &second, mtu);
                });
            });
        });
        self.socket.request(&format!("create the veth pair {} and {}", first.name, second.name), message)?;

        // The kernel accepts an alias only when modifying an existing device.
        if alias.is_empty() {
            return Ok(());
        }
        let mut message = Message::new(libc::RTM_SETLINK, 0);
        message.raw(&[0; IFINFO_LENGTH]).text(libc::IFLA_IFNAME, first.name).attr(libc::IFLA_IFALIAS, alias.as_bytes());
        self.socket.request(&format!("set the alias of the device {}", first.name), message)
    }

    /// Creates a bridge.
    pub fn add_bridge(&mut self, name: &str) -> Result<()> {
        self.add_link("bridge", name)
    }

    /// Creates a device of a type that needs only a name.
    pub fn add_link(&mut self, kind: &str, name: &str) -> Result<()> {
        let mut message = Message::new(libc::RTM_NEWLINK, CREATE);
        message.raw(&[0; IFINFO_LENGTH]).text(libc::IFLA_IFNAME, name);
        message.nest(IFLA_LINKINFO, |info| {
            info.attr(IFLA_INFO_KIND, kind.as_bytes());
        });
        self.socket.request(&format!("create the {kind} {name}"), message)
    }

    /// Creates a VXLAN device with learning disabled. `id` is the VNI, `port` the UDP port and `local` the outer source
    /// address.
    pub fn add_vxlan(&mut self, name: &str, id: u32, port: u16, local: IpAddr, mac: Mac, mtu: u32) -> Result<()> {
        const IFLA_VXLAN_ID: u16 = 1;
        const IFLA_VXLAN_LEARNING: u16 = 7;
        const IFLA_VXLAN_PORT: u16 = 15;

        let local_attribute = if local.is_ipv4() { IFLA_VXLAN_LOCAL } else { IFLA_VXLAN_LOCAL6 };
        let mut message = Message::new(libc::RTM_NEWLINK, CREATE);
        message
            .raw(&[0; IFINFO_LENGTH])
            .text(libc::IFLA_IFNAME, name)
            .attr(libc::IFLA_ADDRESS, &mac)
            .number(libc::IFLA_MTU, mtu);
        message.nest(IFLA_LINKINFO, |info| {
            info.attr(IFLA_INFO_KIND, b"vxlan").nest(IFLA_INFO_DATA, |data| {
                data.number(IFLA_VXLAN_ID, id)
                    .address(local_attribute, local)
                    .attr(IFLA_VXLAN_LEARNING, &[0])
                    .attr(IFLA_VXLAN_PORT, &port.to_be_bytes());
            });
        });
        self.socket.request(&format!("create the VXLAN device {name}"), message)
    }

    pub fn set_up(&mut self, index: u32) -> Result<()> {
        let mut header = [0; IFINFO_LENGTH];
        header[4..8].copy_from_slice(&index.to_ne_bytes());
        header[8..12].copy_from_slice(&UP.to_ne_bytes());
        header[12..16].copy_from_slice(&UP.to_ne_bytes());
        let mut message = Message::new(libc::RTM_NEWLINK, 0);
        message.raw(&header);
        self.socket.request(&format!("bring device {index} up"), message)
    }

    /// Sets a device down, which removes its routes and neighbours. A missing device is ignored.
    pub fn set_down(&mut self, index: u32) -> Result<()> {
        let mut header = header_for(index);
        header[12..16].copy_from_slice(&UP.to_ne_bytes());
        let mut message = Message::new(libc::RTM_NEWLINK, 0);
        message.raw(&header);
        ignore_not_found(self.socket.request(&format!("take device {index} down"), message))
    }

    pub fn set_mtu(&mut self, index: u32, mtu: u32) -> Result<()> {
        let mut message = Message::new(libc::RTM_SETLINK, 0);
        message.raw(&header_for(index)).number(libc::IFLA_MTU, mtu);
        self.socket.request(&format!("set the MTU of device {index} to {mtu}"), message)
    }

    /// Limits a device's egress rate in bytes per second with a token bucket (tc-tbf(8)).
    pub fn set_rate(&mut self, index: u32, bytes_per_second: u64) -> Result<()> {
        const TCA_TBF_PARMS: u16 = 1;
        const TCA_TBF_RATE64: u16 = 4;
        const TCA_TBF_BURST: u16 = 6;
        const ROOT: u32 = u32::MAX;
        const ETHERNET: [u8; 4] = [0, 1, 0, 0];

        let saturate = |bytes: u64| u32::try_from(bytes).unwrap_or(u32::MAX);
        // The burst is 10 ms of traffic, but at least the largest packet. Another 25 ms may be queued.
        let burst = saturate(bytes_per_second / 100).max(1 << 16);
        let limit = burst.saturating_add(saturate(bytes_per_second / 40));
        // struct tc_tbf_qopt: the rate and a peak rate, three words each, then the limit.
        let parameters = [u32::from_ne_bytes(ETHERNET), 0, saturate(bytes_per_second), 0, 0, 0, limit, 0, 0];

        let mut message = Message::new(libc::RTM_NEWQDISC, REPLACE);
        message.raw([0, index, 1 << 16, ROOT, 0].map(u32::to_ne_bytes).as_flattened()).text(libc::TCA_KIND, "tbf");
        message.nest(libc::TCA_OPTIONS, |options| {
            options.attr(TCA_TBF_PARMS, parameters.map(u32::to_ne_bytes).as_flattened());
            options.attr(TCA_TBF_RATE64, &bytes_per_second.to_ne_bytes()).number(TCA_TBF_BURST, burst);
        });

        self.socket.request(&format!("limit device {index} to {bytes_per_second} bytes per second"), message)
    }

    /// Attaches a device to a bridge.
    pub fn set_master(&mut self, index: u32, master: u32) -> Result<()> {
        let mut message = Message::new(libc::RTM_SETLINK, 0);
        message.raw(&header_for(index)).number(libc::IFLA_MASTER, master);
        self.socket.request(&format!("attach device {index} to bridge {master}"), message)
    }

    /// Deletes a device and its veth peer. A missing device is ignored.
    pub fn delete_link(&mut self, index: u32) -> Result<()> {
        let mut message = Message::new(libc::RTM_DELLINK, 0);
        message.raw(&header_for(index));
        ignore_not_found(self.socket.request(&format!("delete device {index}"), message))
    }

    pub fn addresses(&mut self) -> Result<Vec<Address>> {
        let mut addresses = Vec::new();
        let mut message = Message::new(libc::RTM_GETADDR, 0);
        message.raw(&[0; 8]);
        self.socket.dump("list the addresses", message, |_, payload| addresses.extend(parse_address(payload)))?;
        Ok(addresses)
    }

    /// Adds an address to a device. An existing address is not an error.
    pub fn add_address(&mut self, address: Address) -> Result<()> {
        let message = address_message(libc::RTM_NEWADDR, REPLACE, &address);
        self.socket.request(&format!("add {}/{} to device {}", address.ip, address.prefix, address.index), message)
    }

    /// Adds an address that the kernel removes after `seconds`. It is not preferred as a source address.
    pub fn add_expiring_address(&mut self, address: Address, seconds: u32) -> Result<()> {
        let mut message = address_message(libc::RTM_NEWADDR, REPLACE, &address);
        // If an attribute is repeated, the last one wins.
        message.attr(libc::IFA_CACHEINFO, [0, seconds, 0, 0].map(u32::to_ne_bytes).as_flattened());
        self.socket.request(&format!("add {} to device {} for {seconds} s", address.ip, address.index), message)
    }

    /// Removes an address. A missing address is ignored.
    pub fn delete_address(&mut self, address: Address) -> Result<()> {
        let message = address_message(libc::RTM_DELADDR, 0, &address);
        ignore_not_found(self.socket.request(&format!("remove {} from device {}", address.ip, address.index), message))
    }

    /// The routes of the main table.
    pub fn routes(&mut self) -> Result<Vec<Route>> {
        let mut routes = Vec::new();
        let mut message = Message::new(libc::RTM_GETROUTE, 0);
        message.raw(&[0; 12]);
        self.socket.dump("list the routes", message, |_, payload| routes.extend(parse_route(payload)))?;
        Ok(routes)
    }

    /// The routing table that the rules select for this host's packets to `ip`. `None` if it is unreachable.
    pub fn table_towards(&mut self, ip: IpAddr) -> Result<Option<u32>> {
        const RTM_F_LOOKUP_TABLE: u32 = 0x1000;

        let mut message = Message::new(libc::RTM_GETROUTE, 0);
        message.raw(&[wire::family(ip), Cidr::host(ip).prefix(), 0, 0, 0, 0, 0, 0]);
        message.raw(&RTM_F_LOOKUP_TABLE.to_ne_bytes()).address(libc::RTA_DST, ip);

        let mut table = None;
        let outcome = self.socket.query(&format!("find the route to {ip}"), message, |payload| {
            table = wire::find(payload.get(12..).unwrap_or_default(), libc::RTA_TABLE).and_then(wire::number);
        });
        match outcome {
            Err(error) if matches!(error.errno(), libc::EHOSTUNREACH | libc::ENETUNREACH) => Ok(None),
            other => other.map(|()| table),
        }
    }

    /// Adds a route, or replaces the one to the same range.
    pub fn add_route(&mut self, route: &Route) -> Result<()> {
        self.socket.request(&format!("add a route to {}", route.to), route_message(libc::RTM_NEWROUTE, REPLACE, route))
    }

    /// Deletes a route. A missing route is ignored.
    pub fn delete_route(&mut self, route: &Route) -> Result<()> {
        let operation = format!("delete the route to {}", route.to);
        ignore_not_found(self.socket.request(&operation, route_message(libc::RTM_DELROUTE, 0, route)))
    }

    /// The permanent ARP and NDP entries.
    pub fn neighbours(&mut self) -> Result<Vec<Neighbour>> {
        self.permanent_entries(libc::AF_UNSPEC)
    }

    /// The permanent FDB entries that point to remote machines.
    pub fn forwardings(&mut self) -> Result<Vec<Neighbour>> {
        self.permanent_entries(libc::AF_BRIDGE)
    }

    fn permanent_entries(&mut self, family: libc::c_int) -> Result<Vec<Neighbour>> {
        let mut entries = Vec::new();
        let mut message = Message::new(libc::RTM_GETNEIGH, 0);
        message.raw(&[family as u8]).raw(&[0; 8]);
        self.socket
            .dump("list the neighbours", message, |_, payload| entries.extend(parse_permanent_neighbour(payload)))?;
        Ok(entries)
    }

    pub fn set_mac(&mut self, index: u32, mac: Mac) -> Result<()> {
        let mut message = Message::new(libc::RTM_SETLINK, 0);
        message.raw(&header_for(index)).attr(libc::IFLA_ADDRESS, &mac);
        self.socket.request(&format!("set the MAC address of device {index}"), message)
    }

    /// Adds a permanent neighbour entry, so that no ARP or NDP lookup is needed.
    pub fn add_neighbour(&mut self, device: u32, ip: IpAddr, mac: Mac) -> Result<()> {
        let mut message = neighbour_message(libc::RTM_NEWNEIGH, REPLACE, wire::family(ip).into(), device, 0);
        message.address(libc::NDA_DST, ip).attr(libc::NDA_LLADDR, &mac);
        self.socket.request(&format!("set the neighbour {ip}"), message)
    }

    pub fn delete_neighbour(&mut self, device: u32, ip: IpAddr) -> Result<()> {
        let mut message = neighbour_message(libc::RTM_DELNEIGH, 0, wire::family(ip).into(), device, 0);
        message.address(libc::NDA_DST, ip);
        ignore_not_found(self.socket.request(&format!("delete the neighbour {ip}"), message))
    }

    /// Adds a VXLAN FDB entry that maps a MAC address to a remote machine.
    pub fn add_forwarding(&mut self, device: u32, mac: Mac, machine: IpAddr) -> Result<()> {
        let mut message = neighbour_message(libc::RTM_NEWNEIGH, REPLACE, libc::AF_BRIDGE, device, NTF_SELF);
        message.attr(libc::NDA_LLADDR, &mac).address(libc::NDA_DST, machine);
        self.socket.request(&format!("add a forwarding entry for {machine}"), message)
    }

    pub fn delete_forwarding(&mut self, device: u32, mac: Mac, machine: IpAddr) -> Result<()> {
        let mut message = neighbour_message(libc::RTM_DELNEIGH, 0, libc::AF_BRIDGE, device, NTF_SELF);
        message.attr(libc::NDA_LLADDR, &mac).address(libc::NDA_DST, machine);
        ignore_not_found(self.socket.request(&format!("delete the forwarding entry for {machine}"), message))
    }
}

const RTAX_MTU: u16 = 2;
const NTF_SELF: u8 = 2;
const NUD_PERMANENT: u16 = 0x80;
const RTNH_F_ONLINK: u32 = 4;

fn ignore_not_found(result: Result<()>) -> Result<()> {
    match result {
        Err(error) if error.is_not_found() => Ok(()),
        other => other,
    }
}

/// Waits until a kernel worker has finished a change. A timeout is not an error, because it still does so by itself.
fn wait_for_worker(mut is_done: impl FnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + WORKER_TIMEOUT;
    while !is_done()? && Instant::now() < deadline {
        std::thread::sleep(WORKER_POLL_INTERVAL);
    }
    Ok(())
}

fn header_for(index: u32) -> [u8; IFINFO_LENGTH] {
    let mut header = [0; IFINFO_LENGTH];
    header[4..8].copy_from_slice(&index.to_ne_bytes());
    header
}

fn write_veth_end(message: &mut Message, end: &VethEnd<'_>, mtu: u32) {
    message.text(libc::IFLA_IFNAME, end.name).number(libc::IFLA_MTU, mtu);
    // By default the kernel creates a queue for each CPU, then disables all but one and waits for an RCU grace period.
    message.number(libc::IFLA_NUM_TX_QUEUES, 1).number(libc::IFLA_NUM_RX_QUEUES, 1);
    if let Some(mac) = end.mac {
        message.attr(libc::IFLA_ADDRESS, &mac);
    }
    if let Some(namespace) = end.namespace {
        message.number(libc::IFLA_NET_NS_FD, namespace.as_raw_fd() as u32);
    }
}

fn parse_link(payload: &[u8]) -> Option<Link> {
    let attributes = payload.get(IFINFO_LENGTH..)?;
    let text = |kind| wire::find(attributes, kind).map(wire::text).unwrap_or_default();
    Some(Link {
        index: wire::number(&payload[4..])?,
        name: text(libc::IFLA_IFNAME),
        alias: text(libc::IFLA_IFALIAS),
        mac: wire::find(attributes, libc::IFLA_ADDRESS).and_then(|mac| mac.try_into().ok()),
        mtu: wire::find(attributes, libc::IFLA_MTU).and_then(wire::number).unwrap_or(0),
        up: wire::number(&payload[8..])? & UP != 0,
        tunnel_source: wire::find(attributes, IFLA_LINKINFO).and_then(parse_tunnel_source),
    })
}

fn parse_tunnel_source(info: &[u8]) -> Option<IpAddr> {
    let data = wire::find(info, IFLA_INFO_DATA).filter(|_| wire::find(info, IFLA_INFO_KIND) == Some(b"vxlan\0"))?;
    wire::address(wire::find(data, IFLA_VXLAN_LOCAL).or_else(|| wire::find(data, IFLA_VXLAN_LOCAL6))?)
}

fn parse_permanent_neighbour(payload: &[u8]) -> Option<Neighbour> {
    let attributes = payload.get(12..)?;
    (u16::from_ne_bytes([payload[8], payload[9]]) & NUD_PERMANENT != 0).then_some(Neighbour {
        device: wire::number(&payload[4..])?,
        ip: wire::address(wire::find(attributes, libc::NDA_DST)?)?,
        mac: wire::find(attributes, libc::NDA_LLADDR)?.try_into().ok()?,
    })
}

fn address_message(kind: u16, flags: i32, address: &Address) -> Message {
    let mut message = Message::new(kind, flags);
    // The caller guarantees that the address is unique, so skip the second of duplicate address detection.
    let flags = if address.ip.is_ipv6() { libc::IFA_F_NODAD as u8 } else { 0 };
    message.raw(&[wire::family(address.ip), address.prefix, flags, address.scope]).raw(&address.index.to_ne_bytes());
    message.address(libc::IFA_LOCAL, address.ip).address(libc::IFA_ADDRESS, address.ip);

    if address.ip.is_ipv4() && address.prefix < 31 {
        message.address(libc::IFA_BROADCAST, Cidr::around(address.ip, address.prefix).last());
    }

    // IPv6 ignores the requested scope. A permanent but deprecated address is likewise the last choice as a source (RFC
    // 6724, rule 3).
    if address.ip.is_ipv6() && address.scope == libc::RT_SCOPE_HOST {
        message.attr(libc::IFA_CACHEINFO, [0, u32::MAX, 0, 0].map(u32::to_ne_bytes).as_flattened());
    }

    message
}

fn parse_address(payload: &[u8]) -> Option<Address> {
    let attributes = payload.get(8..)?;
    let ip = wire::find(attributes, libc::IFA_LOCAL).or_else(|| wire::find(attributes, libc::IFA_ADDRESS))?;
    Some(Address { index: wire::number(&payload[4..])?, ip: wire::address(ip)?, prefix: payload[1], scope: payload[3] })
}

fn route_message(kind: u16, flags: i32, route: &Route) -> Message {
    let scope = match (route.kind, route.via) {
        (libc::RTN_UNICAST, None) => libc::RT_SCOPE_LINK,
        _ => libc::RT_SCOPE_UNIVERSE,
    };

    let mut message = Message::new(kind, flags);
    message.raw(&[
        wire::family(route.to.base()),
        route.to.prefix(),
        0,
        0,
        libc::RT_TABLE_MAIN,
        route.protocol,
        scope,
        route.kind,
    ]);
    let route_flags = if route.onlink { RTNH_F_ONLINK } else { 0 };
    message.raw(&route_flags.to_ne_bytes());
    message.address(libc::RTA_DST, route.to.base());

    if let Some(device) = route.device {
        message.number(libc::RTA_OIF, device);
    }
    if let Some(via) = route.via {
        message.address(libc::RTA_GATEWAY, via);
    }
    if let Some(mtu) = route.mtu {
        message.nest(libc::RTA_METRICS, |metrics| {
            metrics.number(RTAX_MTU, mtu);
        });
    }
    if let Some(source) = route.source {
        message.address(libc::RTA_PREFSRC, source);
    }

    message
}

fn parse_route(payload: &[u8]) -> Option<Route> {
    let header = payload.get(..12)?;
    let attributes = &payload[12..];
    let table = wire::find(attributes, libc::RTA_TABLE).and_then(wire::number).unwrap_or(u32::from(header[4]));
    if table != u32::from(libc::RT_TABLE_MAIN) {
        return None;
    }

    let any_address = [IpAddr::from([0; 4]), IpAddr::from([0u8; 16])]
        .into_iter()
        .find(|unspecified| wire::family(*unspecified) == header[0])?;
    let address = |kind| wire::find(attributes, kind).and_then(wire::address);
    Some(Route {
        to: Cidr::around(address(libc::RTA_DST).unwrap_or(any_address), header[1]),
        device: wire::find(attributes, libc::RTA_OIF).and_then(wire::number),
        via: address(libc::RTA_GATEWAY),
        source: address(libc::RTA_PREFSRC),
        protocol: header[5],
        kind: header[7],
        onlink: wire::number(&header[8..])? & RTNH_F_ONLINK != 0,
        mtu: wire::find(attributes, libc::RTA_METRICS).and_then(|metrics| wire::number(wire::find(metrics, RTAX_MTU)?)),
    })
}

fn neighbour_message(kind: u16, flags: i32, family: libc::c_int, device: u32, entry_flags: u8) -> Message {
    let mut message = Message::new(kind, flags);
    message.raw(&[family as u8, 0, 0, 0]).raw(&device.to_ne_bytes());
    let state = NUD_PERMANENT.to_ne_bytes();
    message.raw(&[state[0], state[1], entry_flags, 0]);
    message
}
