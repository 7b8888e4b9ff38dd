//! The nftables table `skiff-loopback`, which forwards pod host ports whose `hostIP` is a loopback address, and the
//! Service ports that are published there. It exists only while there is one.
//!
//! ```text
//! output, before conntrack:  from localhost to such a port   source: the node's address in its pod range
//! nat output:                to such a port                  destination: the pod
//! input, after NAT:          from such a port to that address   destination: localhost
//! ```
//!
//! No packet with a loopback address crosses a device, so `route_localnet` stays off and the node's loopback stays
//! private (CVE-2020-8558).

use crate::change::send_to;
use crate::config::{HostPort, Protocol};
use crate::rules::Endpoint;
use anyhow::Result;
use skiff_netlink::nft::{Batch, Chain, Expr, Family, Hook, Kind, Load, Nft, REG_1};
use skiff_netlink::{netns, octets};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

pub const TABLE: &str = "skiff-loopback";

const DOCKER_RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// Forwards Docker's resolver address to cluster DNS, with the same table in a pod's namespace. Returns the netlink
/// socket, because closing it waits for the kernel's garbage collection.
pub fn add_docker_resolver(namespace: &Path, pod_ip: IpAddr, dns_ip: IpAddr) -> Result<Nft> {
    let host_ip = Some(DOCKER_RESOLVER.into());
    let ports = [Protocol::Udp, Protocol::Tcp]
        .map(|protocol| (dns_ip, HostPort { host_ip, host_port: 53, container_port: 53, protocol }));

    netns::inside_file(&netns::open(namespace)?, || {
        let mut nft = Nft::open()?;
        write(&mut nft, pod_ip, &ports)?;
        Ok(nft)
    })?
}

/// Replaces the table with one for these pod addresses and their loopback ports. `source_ip` is the source that the
/// pods see.
pub fn write(nft: &mut Nft, source_ip: IpAddr, ports: &[(IpAddr, HostPort)]) -> Result<()> {
    let family = Family::of(source_ip);
    if ports.is_empty() {
        if nft.has_table(family, TABLE)? {
            nft.drop_table(family, TABLE)?;
        }
        return Ok(());
    }

    let localhost: IpAddr = if source_ip.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
    let mut batch = Batch::new(family, TABLE);
    batch.add_table();
    batch.delete_table();
    batch.add_table();

    for (name, kind, number, priority) in
        [("request", Kind::Filter, 3, -300), ("translate", Kind::Nat, 3, -101), ("reply", Kind::Filter, 1, 300)]
    {
        let hook = Hook { kind, number, priority, device: None, drop: false };
        batch.add_chain(&Chain { name: name.into(), hook: Some(hook) });
    }

    for (pod, port) in ports {
        let match_port = |address: Load, number: Load| {
            let mut rule = Expr::address_is(address, port.host_ip.unwrap_or(localhost));
            rule.extend([Expr::Load(Load::Protocol, REG_1), Expr::Equal(REG_1, vec![port.protocol.number()])]);
            rule.extend([Expr::Load(number, REG_1), Expr::Equal(REG_1, port.host_port.to_be_bytes().to_vec())]);
            rule
        };

        let to_port = match_port(Load::Destination, Load::DestinationPort);
        let from_port = match_port(Load::Source, Load::SourcePort);
        let rewrite_source = vec![Expr::Put(REG_1, octets(source_ip)), Expr::SetSource(REG_1)];
        batch.add_rule(
            "request",
            &[to_port.clone(), Expr::address_is(Load::Source, localhost), rewrite_source].concat(),
        );
        let translate = send_to(Endpoint { ip: *pod, port: port.container_port }).to_vec();
        batch.add_rule("translate", &[to_port, translate].concat());
        let restore = vec![Expr::Put(REG_1, octets(localhost)), Expr::SetDestination(REG_1)];
        batch.add_rule("reply", &[from_port, Expr::address_is(Load::Destination, source_ip), restore].concat());
    }

    Ok(nft.commit("create the nftables table for host ports on the loopback", batch)?)
}
