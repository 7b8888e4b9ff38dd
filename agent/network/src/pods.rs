//! A pod's wire: a veth pair, one end the pod's `eth0`, the other on the node, with the addresses and routes at both ends.

use std::fs::File;
use std::net::IpAddr;
use std::os::fd::AsFd;

use skiff_netlink::route::{Address, End, Link, Mac, Route, Rt};
use skiff_netlink::{Cidr, Error, Result, netns, octets};

use crate::config::Wishes;

/// Marks the routes that are ours (rtm_protocol; those above 4 are free for daemons).
pub const PROTOCOL: u8 = 83;
/// The node's end of every wire.
pub const NODE_MAC: Mac = [0x0e, 0x5c, 0x1f, 0xf0, 0x00, 0x01];
/// How the names of the node's ends begin.
pub const DEVICES: &str = "sk";
pub const INSIDE: &str = "eth0";
const LABEL: &str = "skiff-pod";
/// The uid prefix of the temporary pods of `skiff doctor`, which no NetworkPolicy selects.
pub const PROBE_UID: &str = "skiff-doctor-";

/// The name of the node's end: within the 15 bytes a device name may have.
pub fn device_name(uid: &str) -> String {
    // FNV-1a, 64 bits.
    let hash = uid
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
    format!("{DEVICES}{:012x}", hash >> 16)
}

/// By what a pod sends, as nftables compare it: device . address.
pub fn source_key(uid: &str, ip: IpAddr) -> Vec<u8> {
    [device_key(uid), octets(ip)].concat()
}

/// The device's name as nftables compare it: 16 bytes.
pub fn device_key(uid: &str) -> Vec<u8> {
    let mut name = device_name(uid).into_bytes();
    name.resize(16, 0);
    name
}

/// The pods' gateway: nobody has this address; it stands for the node's end of the wire.
fn gateway(of: IpAddr) -> IpAddr {
    if of.is_ipv4() { IpAddr::from([169, 254, 1, 1]) } else { IpAddr::from([0xfe80, 0, 0, 0, 0, 0, 0, 1]) }
}

/// Four bytes that tell addresses apart, if these differ within 32 bits in a row only.
pub fn folded(ip: IpAddr) -> [u8; 4] {
    let mut folded = [0; 4];
    octets(ip).iter().enumerate().for_each(|(at, byte)| folded[at % 4] ^= byte);
    folded
}

/// What a restarted agent finds on a device: whose it is and the pod's addresses.
pub fn label(uid: &str, ips: &[IpAddr]) -> String {
    ips.iter().fold(format!("{LABEL} {uid}"), |label, ip| format!("{label} {ip}"))
}

/// The pod that a device's label names.
pub fn labelled(link: &Link) -> Option<(String, Vec<IpAddr>)> {
    let mut words = link.alias.split(' ');
    let (mark, uid) = (words.next()?, words.next()?);
    let ips: Vec<IpAddr> = words.map(|ip| ip.parse().ok()).collect::<Option<_>>()?;
    (mark == LABEL && !ips.is_empty()).then_some((uid.to_owned(), ips))
}

/// A wire that is to be made.
pub struct Wire<'a> {
    pub uid: &'a str,
    /// The namespaces at its ends.
    pub node: &'a File,
    pub pod: &'a File,
    pub ips: &'a [IpAddr],
    pub mtu: u32,
    pub wishes: &'a Wishes,
}

/// Makes the wire. Nothing finds the pod before [`open`]. On failure nothing is left.
pub fn connect(rt: &mut Rt, wire: &Wire<'_>) -> Result<u32> {
    let name = device_name(wire.uid);
    let mac = mac(wire.ips);
    let node_end = End { name: &name, mac: Some(NODE_MAC), namespace: None };
    let pod_end = End { name: INSIDE, mac: Some(mac), namespace: Some(wire.pod.as_fd()) };
    rt.add_veth(node_end, pod_end, wire.mtu, &label(wire.uid, wire.ips))?;
    let gone =
        || Error::new(format!("find the device {name} just made"), std::io::Error::from(std::io::ErrorKind::NotFound));
    let index = rt.link(&name)?.ok_or_else(gone)?.index;
    let finish = (|| {
        netns::inside_file(wire.node, || hear_no_router(&name))??;
        raise(rt, index, wire.ips)?;
        wire.wishes.ingress_bandwidth.map_or(Ok(()), |bits| rt.set_rate(index, bits / 8))?;
        netns::inside_file(wire.pod, || configure_inside(wire))?
    })();
    if let Err(error) = finish {
        rt.delete_link(index)?;
        return Err(error);
    }
    Ok(index)
}

/// The MAC address of the pod's end.
pub fn mac(ips: &[IpAddr]) -> Mac {
    let [a, b, c, d] = ips.first().copied().map(folded).unwrap_or_default();
    [0x0e, 0x5d, a, b, c, d]
}

/// Brings up the node's end of a wire.
pub fn raise(rt: &mut Rt, index: u32, ips: &[IpAddr]) -> Result<()> {
    rt.set_up(index)?;
    ips.iter().try_for_each(|ip| rt.add_neighbour(index, *ip, mac(ips)))
}

/// A pod that calls itself a router would get the node's own IPv6 traffic (CVE-2020-10749). A kernel without IPv6 has no such parameter.
pub fn hear_no_router(device: &str) -> Result<()> {
    netns::set_parameter(&format!("net/ipv6/conf/{device}/accept_ra"), "0")
        .or_else(|error| if error.is_gone() { Ok(()) } else { Err(error) })
}

/// The way to a pod at the end of its wire.
pub fn way(index: u32, ip: IpAddr) -> Route {
    Route::direct(Cidr::host(ip), index, PROTOCOL)
}

/// Leads packets to the pod. They may be led there already.
pub fn open(rt: &mut Rt, index: u32, ip: IpAddr) -> Result<()> {
    rt.add_route(&way(index, ip))
}

/// Whether packets are led to the pod, by the routes that there are.
pub fn is_open(routes: &[Route], index: u32, ip: IpAddr) -> bool {
    let way = way(index, ip);
    routes.iter().any(|route| (route.to, route.device) == (way.to, way.device))
}

fn configure_inside(wire: &Wire<'_>) -> Result<()> {
    let mut rt = Rt::open()?;
    let links = rt.links()?;
    for link in links.iter().filter(|link| link.name == "lo" || link.name == INSIDE) {
        rt.set_up(link.index)?;
    }
    let Some(inside) = links.iter().find(|link| link.name == INSIDE) else {
        return Err(Error::new("find eth0 in the pod", std::io::Error::from(std::io::ErrorKind::NotFound)));
    };
    let index = inside.index;
    for &ip in wire.ips {
        rt.add_address(Address::host(index, ip, libc::RT_SCOPE_UNIVERSE))?;
        lead_to_node(&mut rt, index, ip)?;
    }
    wire.wishes.egress_bandwidth.map_or(Ok(()), |bits| rt.set_rate(index, bits / 8))
}

/// At the far end of a wire: everything of this address's family goes to the node.
pub fn lead_to_node(rt: &mut Rt, index: u32, ip: IpAddr) -> Result<()> {
    rt.add_route(&Route::direct(Cidr::host(gateway(ip)), index, libc::RTPROT_STATIC))?;
    rt.add_neighbour(index, gateway(ip), NODE_MAC)?;
    rt.add_route(&Route { via: Some(gateway(ip)), ..Route::direct(Cidr::around(ip, 0), index, libc::RTPROT_STATIC) })
}

/// Whether the pod whose namespace this is has the addresses already.
pub fn is_connected(namespace: &File, ips: &[IpAddr]) -> Result<bool> {
    let there = netns::inside_file(namespace, || Rt::open()?.addresses())??;
    Ok(ips.iter().all(|ip| there.iter().any(|address| address.ip == *ip)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_says_whose_the_device_is() {
        let link = |alias: &str| Link {
            index: 1,
            name: "x".into(),
            alias: alias.into(),
            mac: None,
            mtu: 0,
            up: true,
            tunnel_source: None,
        };
        let ips = vec![IpAddr::from([10, 42, 0, 9]), "fd42::9".parse().unwrap()];
        assert_eq!(labelled(&link(&label("u-1", &ips))), Some(("u-1".to_owned(), ips)));
        for other in ["", "skiff-pod", "skiff-pod u", "skiff-pod u x", "other u 10.42.0.9"] {
            assert_eq!(labelled(&link(other)), None);
        }
    }

    #[test]
    fn device_names_fit() {
        let name = device_name("0d0c8d9e-2f6b-4f43-9d51-6f5f0a6c1b11");
        assert!(name.len() <= 15 && name != device_name("another"), "{name}");
    }
}
