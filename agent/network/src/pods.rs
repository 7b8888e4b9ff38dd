//! Pod veth pairs: `eth0` in the pod and its peer on the node, with their addresses and routes.

use crate::config::PodNetworkOptions;
use skiff_netlink::route::{Address, Link, Mac, Route, Rt, VethEnd};
use skiff_netlink::{Cidr, Error, Result, netns, octets};
use std::fs::File;
use std::net::IpAddr;
use std::os::fd::AsFd;

/// The `rtm_protocol` that marks Skiff's routes. Values above 4 are free for daemons.
pub const PROTOCOL: u8 = 83;
/// MAC address of every node-side veth.
pub const NODE_MAC: Mac = [0x0e, 0x5c, 0x1f, 0xf0, 0x00, 0x01];
/// Name prefix of node-side veths.
pub const DEVICES: &str = "sk";
pub const INSIDE: &str = "eth0";
const LABEL: &str = "skiff-pod";
/// The uid prefix of the temporary pods of `skiff doctor`, which no NetworkPolicy selects.
pub const PROBE_UID: &str = "skiff-doctor-";

/// The node-side veth name, within the 15-byte limit.
pub fn device_name(uid: &str) -> String {
    // FNV-1a, 64 bits.
    let hash = uid
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
    format!("{DEVICES}{:012x}", hash >> 16)
}

/// The nftables key for a pod's allowed source: device . address.
pub fn source_key(uid: &str, ip: IpAddr) -> Vec<u8> {
    [device_key(uid), octets(ip)].concat()
}

/// The device name as a 16-byte nftables key.
pub fn device_key(uid: &str) -> Vec<u8> {
    let mut name = device_name(uid).into_bytes();
    name.resize(16, 0);
    name
}

/// The pods' gateway, an unassigned address that stands in for the node-side veth.
fn gateway(pod_ip: IpAddr) -> IpAddr {
    if pod_ip.is_ipv4() { IpAddr::from([169, 254, 1, 1]) } else { IpAddr::from([0xfe80, 0, 0, 0, 0, 0, 0, 1]) }
}

/// XOR-folds an address to four bytes. Addresses that differ only within 32 consecutive bits stay distinct.
pub fn folded(ip: IpAddr) -> [u8; 4] {
    let mut folded = [0; 4];
    for (index, byte) in octets(ip).iter().enumerate() {
        folded[index % 4] ^= byte;
    }
    folded
}

/// The device alias, from which a restarted agent recovers the pod's UID and addresses.
pub fn label(uid: &str, ips: &[IpAddr]) -> String {
    ips.iter().fold(format!("{LABEL} {uid}"), |label, ip| format!("{label} {ip}"))
}

/// Parses the pod UID and addresses from a device alias.
pub fn parse_label(link: &Link) -> Option<(String, Vec<IpAddr>)> {
    let mut fields = link.alias.split(' ');
    let prefix = fields.next()?;
    let uid = fields.next()?;
    let ips: Vec<IpAddr> = fields.map(|ip| ip.parse().ok()).collect::<Option<_>>()?;
    (prefix == LABEL && !ips.is_empty()).then_some((uid.to_owned(), ips))
}

/// The specification of a veth pair.
pub struct VethSpec<'a> {
    pub uid: &'a str,
    /// The node and pod network namespaces.
    pub node: &'a File,
    pub pod: &'a File,
    pub ips: &'a [IpAddr],
    pub mtu: u32,
    pub options: &'a PodNetworkOptions,
}

/// Creates the veth pair, and cleans up on failure. The pod is unreachable until [`open`].
pub fn connect(rt: &mut Rt, spec: &VethSpec<'_>) -> Result<u32> {
    let name = device_name(spec.uid);
    let mac = mac(spec.ips);
    let node_end = VethEnd { name: &name, mac: Some(NODE_MAC), namespace: None };
    let pod_end = VethEnd { name: INSIDE, mac: Some(mac), namespace: Some(spec.pod.as_fd()) };
    rt.add_veth(node_end, pod_end, spec.mtu, &label(spec.uid, spec.ips))?;

    let not_found =
        || Error::new(format!("find the new device {name}"), std::io::Error::from(std::io::ErrorKind::NotFound));
    let index = rt.link(&name)?.ok_or_else(not_found)?.index;

    let configured = (|| {
        netns::inside_file(spec.node, || {
            if spec.ips.iter().all(IpAddr::is_ipv4) {
                // No link-local address: removing one makes the kernel scan the whole conntrack table.
                let _ = netns::set_parameter(&format!("net/ipv6/conf/{name}/addr_gen_mode"), "1");
            }
            disable_accept_ra(&name)
        })??;
        bring_up(rt, index, spec.ips)?;
        spec.options.ingress_bandwidth.map_or(Ok(()), |bits| rt.set_rate(index, bits / 8))?;
        netns::inside_file(spec.pod, || configure_inside(spec))??;
        rt.wait_for_carrier(&name)
    })();

    if let Err(error) = configured {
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

/// Brings up the node-side veth.
pub fn bring_up(rt: &mut Rt, index: u32, ips: &[IpAddr]) -> Result<()> {
    rt.set_up(index)?;
    ips.iter().try_for_each(|ip| rt.add_neighbour(index, *ip, mac(ips)))
}

/// Ignores router advertisements, with which a pod could capture the node's IPv6 traffic (CVE-2020-10749). The sysctl
/// is absent without IPv6.
pub fn disable_accept_ra(device: &str) -> Result<()> {
    netns::set_parameter(&format!("net/ipv6/conf/{device}/accept_ra"), "0")
        .or_else(|error| if error.is_not_found() { Ok(()) } else { Err(error) })
}

/// The host route to a pod.
pub fn pod_route(index: u32, ip: IpAddr) -> Route {
    Route::direct(Cidr::host(ip), index, PROTOCOL)
}

/// Adds the route to the pod. Idempotent.
pub fn open(rt: &mut Rt, index: u32, ip: IpAddr) -> Result<()> {
    rt.add_route(&pod_route(index, ip))
}

/// Whether the route to the pod exists.
pub fn is_open(routes: &[Route], index: u32, ip: IpAddr) -> bool {
    let expected = pod_route(index, ip);
    routes.iter().any(|route| (route.to, route.device) == (expected.to, expected.device))
}

fn configure_inside(spec: &VethSpec<'_>) -> Result<()> {
    let mut rt = Rt::open()?;
    let links = rt.links()?;
    for link in links.iter().filter(|link| link.name == "lo" || link.name == INSIDE) {
        rt.set_up(link.index)?;
    }

    let Some(pod_device) = links.iter().find(|link| link.name == INSIDE) else {
        return Err(Error::new("find eth0 in the pod", std::io::Error::from(std::io::ErrorKind::NotFound)));
    };
    let index = pod_device.index;

    for &ip in spec.ips {
        rt.add_address(Address::host(index, ip, libc::RT_SCOPE_UNIVERSE))?;
        add_default_route(&mut rt, index, ip)?;
        if ip.is_ipv6() {
            rt.wait_for_address(ip)?;
        }
    }

    spec.options.egress_bandwidth.map_or(Ok(()), |bits| rt.set_rate(index, bits / 8))
}

/// Inside the namespace, adds a default route through the node for this address's family.
pub fn add_default_route(rt: &mut Rt, index: u32, ip: IpAddr) -> Result<()> {
    rt.add_route(&Route::direct(Cidr::host(gateway(ip)), index, libc::RTPROT_STATIC))?;
    rt.add_neighbour(index, gateway(ip), NODE_MAC)?;
    rt.add_route(&Route { via: Some(gateway(ip)), ..Route::direct(Cidr::around(ip, 0), index, libc::RTPROT_STATIC) })
}

/// Whether the pod's namespace already has these addresses.
pub fn is_connected(namespace: &File, ips: &[IpAddr]) -> Result<bool> {
    let assigned = netns::inside_file(namespace, || Rt::open()?.addresses())??;
    Ok(ips.iter().all(|ip| assigned.iter().any(|address| address.ip == *ip)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_identifies_pod() {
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
        assert_eq!(parse_label(&link(&label("u-1", &ips))), Some(("u-1".to_owned(), ips)));

        for other in ["", "skiff-pod", "skiff-pod u", "skiff-pod u x", "other u 10.42.0.9"] {
            assert_eq!(parse_label(&link(other)), None);
        }
    }

    #[test]
    fn device_names_fit() {
        let name = device_name("0d0c8d9e-2f6b-4f43-9d51-6f5f0a6c1b11");
        assert!(name.len() <= 15 && name != device_name("another"), "{name}");
    }
}
