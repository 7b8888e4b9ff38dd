//! Validates `--virtual-ip`, and applies the cluster's value to a running server.

use crate::config::options::nat_objection;
use crate::credentials::renew;
use crate::state::features::Credentials;
use crate::{Options, ServerState};
use anyhow::{Context as _, bail, ensure};
use skiff_store::Member;
use skiff_types::cidr::Cidr;
use skiff_view::Key;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

/// Makes `address` the virtual IP. The certificate names it before this server can take it.
pub fn apply(server: &Credentials, address: Option<IpAddr>) -> anyhow::Result<()> {
    let _guard = server.cluster_ca.lock();
    if server.virtual_ip.get() != address {
        renew::with_virtual_ip(server, address).context("adding the virtual IP to this server's certificate")?;
        server.virtual_ip.address.send_replace(address);
    }
    Ok(())
}

/// Fails if the API would not respond on `ip`.
pub fn check_listener(options: &Options, ip: IpAddr) -> anyhow::Result<()> {
    let listen = options.listen;
    ensure!(ip != options.advertise, "it is already in use by this machine");
    ensure!(listen.ip().is_unspecified(), "the API listens only on {listen}; use --advertise instead of --listen");
    ensure!(listen.is_ipv6() || ip.is_ipv4(), "the API listens only on IPv4 until this server is restarted");
    Ok(())
}

/// Returns the other machines that have `target` on the segment of `ip`.
pub async fn owners(options: &Options, ip: IpAddr, target: IpAddr) -> anyhow::Result<BTreeSet<[u8; 6]>> {
    let owners = options.host.virtual_ip.owners;
    tokio::task::spawn_blocking(move || owners(ip, target)).await?
}

pub fn ensure_unused(owners: &BTreeSet<[u8; 6]>) -> anyhow::Result<()> {
    let Some(mac) = owners.first() else { return Ok(()) };
    bail!(
        "it is already in use by the machine with the MAC address {}",
        mac.map(|byte| format!("{byte:02x}")).join(":")
    )
}

/// Checks an address that the cluster does not have yet. `server` is `None` before the cluster is created.
pub async fn check_new(options: &Options, server: Option<&ServerState>, ip: IpAddr) -> anyhow::Result<()> {
    let behind_nat = options.is_behind_nat().then(|| options.name.clone());
    if let Some(name) = behind_nat.or_else(|| server.and_then(member_behind_nat)) {
        bail!("cannot use --virtual-ip {ip}: {}. Omit the flag, and list the servers in DNS", nat_objection(&name));
    }

    if let Some(program) = &options.virtual_ip_program {
        super::program::check(program).context("cannot use --virtual-ip-program")?;
    }

    let checked = async {
        server.map_or(Ok(()), |server| check_objects(server, ip))?;
        check_ranges(options, ip)?;
        check_listener(options, ip)?;
        if options.virtual_ip_program.is_some() {
            return Ok(());
        }

        ensure!(!(options.host.virtual_ip.is_assigned)(ip)?, "it is already in use by this machine");
        ensure_unused(&owners(options, ip, ip).await?)
    };
    checked.await.map_err(|reason| {
        anyhow::anyhow!(
            "cannot use --virtual-ip {ip}: {reason:#}. Choose an unused address of the servers' subnet, or omit the \
             flag. A provider's floating IP needs --virtual-ip-program"
        )
    })
}

/// A server that advertises an address which its machine does not have.
fn member_behind_nat(server: &ServerState) -> Option<String> {
    let view = server.view.read();
    let is_behind_nat = |member: &Member| {
        let advertised = member.client_addr.parse::<SocketAddr>().ok()?.ip();
        let addresses = view.nodes.get(&Key::new("", &member.name))?.status.as_ref()?.addresses.as_ref()?;
        let has = |kind: &str| addresses.iter().any(|one| one.type_ == kind && one.address.parse() == Ok(advertised));
        Some(has("ExternalIP") && !has("InternalIP"))
    };

    server.store.members().into_iter().find(|member| is_behind_nat(member) == Some(true)).map(|member| member.name)
}

fn check_ranges(options: &Options, ip: IpAddr) -> anyhow::Result<()> {
    let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    let is_special = ip.is_loopback() || ip.is_unspecified() || ip.is_multicast() || is_link_local;
    ensure!(!is_special, "it is not a routable unicast address");
    ensure!(!options.balancer_pool.contains(&ip), "it is in --load-balancer-pool");

    for (flag, ranges) in [("--cluster-cidr", &options.cluster_cidr), ("--service-cidr", &options.service_cidr)] {
        ensure!(!Cidr::list(ranges)?.iter().any(|range| range.contains(ip)), "it is in {flag}");
    }
    Ok(())
}

/// Finds the users of an address that respond to no probe, such as a node that is switched off.
fn check_objects(server: &ServerState, ip: IpAddr) -> anyhow::Result<()> {
    for member in server.store.members() {
        let has_it = member.client_addr.parse::<SocketAddr>().is_ok_and(|address| address.ip() == ip);
        ensure!(!has_it, "it is already in use by the server {}", member.name);
    }

    let view = server.view.read();
    for (key, node) in view.nodes.iter() {
        let mut addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
        ensure!(!addresses.any(|used| used.address.parse() == Ok(ip)), "it is already in use by the node {}", key.name);
    }
    for (key, service) in view.services.iter() {
        let mut addresses = service.spec.iter().flat_map(|spec| spec.external_ips.iter().flatten());
        ensure!(!addresses.any(|used| used.parse() == Ok(ip)), "it is already in use by the Service {key}");
    }
    Ok(())
}
