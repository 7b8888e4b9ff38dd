//! The local cluster's virtual network: a bridge in a separate namespace, a veth pair to each node, and simulated
//! partitions.

use crate::plan;
use crate::spec::Direction;
use anyhow::{Context, Result, anyhow};
use skiff_netlink::nft::{Batch, Chain, Expr, Family, Hook, Kind, Load, Nft, REG_1, Verdict};
use skiff_netlink::route::{Address, Link, Route, Rt, VethEnd};
use skiff_netlink::{Cidr, netns};
use std::collections::BTreeMap;
use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd};

const BRIDGE: &str = "switch";
const NODE_DEVICE: &str = "eth0";
const CUTS: &str = "cuts";
const MTU: u32 = 1500;
/// Hooks of a device (enum nf_dev_hooks).
const INGRESS: u32 = 0;
const EGRESS: u32 = 1;

/// A node's port on the switch.
#[derive(Debug)]
pub struct Port {
    pub namespace: File,
    pub address: Ipv4Addr,
    pub cut: Option<Direction>,
}

/// The switch and the nodes' namespaces, kept alive by this value's file descriptors.
#[derive(Debug)]
pub struct Switch {
    namespace: File,
    subnet: Cidr,
    bridge: u32,
    /// Opened inside the switch's namespace.
    rt: Rt,
    nft: Nft,
    ports: BTreeMap<String, Port>,
    /// Holds the root namespace's masquerade rules, which the kernel removes when this closes.
    uplink: Option<Nft>,
}

impl Switch {
    pub fn new(subnet: Cidr) -> Result<Switch> {
        let namespace = netns::create()?;
        let (rt, nft, bridge) = netns::inside_file(&namespace, || -> Result<_> {
            let mut rt = Rt::open()?;
            bring_up(&mut rt, "lo")?;
            rt.add_bridge(BRIDGE)?;
            let bridge = bring_up(&mut rt, BRIDGE)?.index;
            rt.add_address(address(bridge, subnet, plan::SWITCH_HOST)?)?;
            // Bridged packets must bypass iptables. Without these sysctls they already do.
            let _ = netns::set_parameter("net/bridge/bridge-nf-call-iptables", "0");
            let _ = netns::set_parameter("net/bridge/bridge-nf-call-ip6tables", "0");
            Ok((rt, Nft::open()?, bridge))
        })??;
        Ok(Switch { namespace, subnet, bridge, rt, nft, ports: BTreeMap::new(), uplink: None })
    }

    /// The switch's namespace, from which every node is reachable.
    pub fn namespace(&self) -> &File {
        &self.namespace
    }

    pub fn ports(&self) -> &BTreeMap<String, Port> {
        &self.ports
    }

    /// Returns a node's port, creating it if needed.
    pub fn port(&mut self, name: &str) -> Result<&Port> {
        if !self.ports.contains_key(name) {
            let port = self.add(name).with_context(|| format!("connect {name} to the switch"))?;
            self.ports.insert(name.to_owned(), port);
        }
        Ok(&self.ports[name])
    }

    fn add(&mut self, name: &str) -> Result<Port> {
        let ip = plan::address(self.subnet, name)?;
        let namespace = netns::create()?;
        let local_end = VethEnd { name, mac: None, namespace: None };
        let peer_end = VethEnd { name: NODE_DEVICE, mac: None, namespace: Some(namespace.as_fd()) };
        self.rt.add_veth(local_end, peer_end, MTU, "")?;
        let link = bring_up(&mut self.rt, name)?;
        self.rt.set_master(link.index, self.bridge)?;

        let subnet = self.subnet;
        let has_uplink = self.uplink.is_some();
        netns::inside_file(&namespace, || -> Result<()> {
            let mut rt = Rt::open()?;
            bring_up(&mut rt, "lo")?;

            // Addresses are unique, and duplicate address detection would delay IPv6 by two seconds. A kernel without
            // IPv6 lacks this sysctl.
            let has_ipv6 = netns::set_parameter(&format!("net/ipv6/conf/{NODE_DEVICE}/accept_dad"), "0").is_ok()
                && netns::set_parameter(&format!("net/ipv6/conf/{NODE_DEVICE}/disable_ipv6"), "0").is_ok();
            let device = bring_up(&mut rt, NODE_DEVICE)?;
            if has_ipv6 {
                rt.add_address(Address { prefix: 64, ..Address::host(device.index, plan::address6(ip), 0) })?;
            }
            rt.add_address(Address {
                index: device.index,
                ip: ip.into(),
                prefix: subnet.prefix(),
                scope: libc::RT_SCOPE_UNIVERSE,
            })?;

            if has_uplink {
                let default_route = Cidr::around(Ipv4Addr::UNSPECIFIED, 0);
                let via = subnet.nth(plan::UPLINK_HOST);
                rt.add_route(&Route { via, ..Route::direct(default_route, device.index, libc::RTPROT_STATIC) })?;
            }
            Ok(())
        })??;

        Ok(Port { namespace, address: ip, cut: None })
    }

    /// Drops a node's packets, including ARP, at its port. The link stays up.
    pub fn cut(&mut self, name: &str, direction: Direction) -> Result<()> {
        self.heal(name)?;
        let port = self.ports.get_mut(name).ok_or_else(|| unknown_node(name))?;

        let mut batch = Batch::new(Family::Netdev, CUTS);
        batch.add_table();
        for (number, chain) in hooks(name, direction) {
            let hook = Hook { kind: Kind::Filter, number, priority: 0, device: Some(name.to_owned()), drop: true };
            batch.add_chain(&Chain { name: chain, hook: Some(hook) });
        }

        self.nft.commit(&format!("partition {name}"), batch)?;
        port.cut = Some(direction);
        Ok(())
    }

    pub fn heal(&mut self, name: &str) -> Result<()> {
        let port = self.ports.get_mut(name).ok_or_else(|| unknown_node(name))?;
        let Some(direction) = port.cut else { return Ok(()) };
        let mut batch = Batch::new(Family::Netdev, CUTS);
        for (_, chain) in hooks(name, direction) {
            batch.delete_chain(&chain);
        }
        self.nft.commit(&format!("heal the partition of {name}"), batch)?;
        port.cut = None;
        Ok(())
    }

    /// Gives the nodes access to this machine's networks through a veth to the root namespace, with forwarding and
    /// masquerading. Call it from a thread in the root namespace before adding any node.
    pub fn add_uplink(&mut self, instance: &str) -> Result<()> {
        let name = plan::uplink_device(instance);
        let mut root = Rt::open()?;
        let local_end = VethEnd { name: &name, mac: None, namespace: None };
        let peer_end = VethEnd { name: "uplink", mac: None, namespace: Some(self.namespace.as_fd()) };
        root.add_veth(local_end, peer_end, MTU, "")?;
        let link = bring_up(&mut root, &name)?;
        root.add_address(address(link.index, self.subnet, plan::UPLINK_HOST)?)?;

        let switch_link = bring_up(&mut self.rt, "uplink")?;
        self.rt.set_master(switch_link.index, self.bridge)?;
        netns::set_parameter("net/ipv4/ip_forward", "1")?;

        let mut nft = Nft::open()?;
        let mut batch = Batch::new(Family::Ipv4, &name);
        batch.add_owned_table();
        let hook = Hook { kind: Kind::Nat, number: 4, priority: 100, device: None, drop: false };
        batch.add_chain(&Chain { name: "postrouting".into(), hook: Some(hook) });
        let mut rule = Expr::within(Load::Source, self.subnet, true);
        rule.extend(Expr::within(Load::Destination, self.subnet, false));
        rule.push(Expr::Masquerade);
        batch.add_rule("postrouting", &rule);

        // A node replies through its default route to probes from a node that it does not know yet. Those packets must
        // not leave this machine.
        let hook = Hook { kind: Kind::Filter, number: 2, priority: 0, device: None, drop: false };
        batch.add_chain(&Chain { name: "forward".into(), hook: Some(hook) });
        let mut rule = vec![Expr::Load(Load::InputName, REG_1), Expr::Equal(REG_1, format!("{name}\0").into())];
        rule.extend(Expr::within(Load::Source, self.subnet, false));
        rule.push(Expr::Verdict(Verdict::Drop));
        batch.add_rule("forward", &rule);

        nft.commit("masquerade the local cluster", batch)?;
        self.uplink = Some(nft);
        Ok(())
    }
}

impl Port {
    pub fn fd(&self) -> i32 {
        self.namespace.as_raw_fd()
    }
}

fn hooks(name: &str, direction: Direction) -> Vec<(u32, String)> {
    // A node's outgoing packets are ingress at the switch's end of its veth.
    let sent = (INGRESS, format!("{name}-sends"));
    let received = (EGRESS, format!("{name}-receives"));
    match direction {
        Direction::Out => vec![sent],
        Direction::In => vec![received],
        Direction::Both => vec![sent, received],
    }
}

fn unknown_node(name: &str) -> anyhow::Error {
    anyhow!("no node {name} was started")
}

fn bring_up(rt: &mut Rt, name: &str) -> Result<Link> {
    let link = rt.link(name)?.with_context(|| format!("the device {name} does not exist"))?;
    rt.set_up(link.index)?;
    Ok(link)
}

fn address(index: u32, subnet: Cidr, host: u64) -> Result<Address> {
    let ip = subnet.nth(host).with_context(|| format!("the subnet {subnet} is too small: use a /24"))?;
    Ok(Address { index, ip, prefix: subnet.prefix(), scope: libc::RT_SCOPE_UNIVERSE })
}
