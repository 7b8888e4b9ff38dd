//! Finds the ports at which a machine should serve sites, and has other nodes connect to them.

use crate::messaging::probes::run_batch;
use crate::state::features::Maintenance;
use anyhow::Result;
use k8s_openapi::api::core::v1::Node;
use skiff_health::probe::{Outcome, PROBES_MAX, Probe};
use skiff_maintenance::SitePort;
use skiff_objects::ingress;
use skiff_reconcile::sites::{ProxyPort, Site, has_address, published_address, sites};
use skiff_view::{Key, View};
use std::collections::BTreeSet;
use std::net::SocketAddr;

pub async fn probe(server: &Maintenance, name: &str) -> Result<Vec<SitePort>> {
    let view = server.view.read();
    let Some(node) = view.nodes.get(&Key::new("", name)).cloned() else { return Ok(Vec::new()) };

    let mut reports = server.heartbeats.health.of_nodes(|name| view.nodes.get(&Key::new("", name)).is_some());
    let report = reports.remove(name).map(|report| report.health);
    let placement = report.as_ref().and_then(|report| report.placement.as_ref());
    // Behind NAT, its address means nothing to the other nodes.
    let is_behind_nat = placement.is_some_and(|own| own.seen_as.is_some() || own.servers_seen_as.is_some());
    let ip = published_address(&node).filter(|_| !is_behind_nat);

    let numbers = tokio::task::spawn_blocking(move || numbers(&view, &node)).await?;
    let probe_of = |number: u16| {
        Some(Probe { address: SocketAddr::new(ip?, number), machine: Some(name.into()), server_name: None })
    };
    let batch = numbers.iter().copied().filter_map(probe_of).take(PROBES_MAX).collect();
    let witnesses = server.health_inputs.probe_plan.borrow().witnesses.clone();
    let mut outcomes = run_batch(server, &witnesses, batch).await;

    let ports = numbers.into_iter().map(|number| SitePort {
        number,
        is_blocked: report.as_ref().is_some_and(|report| report.blocked_ports.contains(&number)),
        outcome: probe_of(number).and_then(|probe| outcomes.remove(&probe)).unwrap_or(Outcome::Untested),
    });
    Ok(ports.collect())
}

/// A node does not open the port of a Gateway on other nodes' addresses.
fn is_served_by(node: &Node, site: &Site) -> bool {
    site.only_addresses.is_empty() || site.only_addresses.iter().any(|ip| has_address(node, &ip.to_string()))
}

/// A site with TLS also needs the other Ingress port, for redirects and its certificate.
fn numbers(view: &View, node: &Node) -> BTreeSet<u16> {
    let ingress_ports = ingress::ports(node);
    let mut numbers = BTreeSet::new();
    if ingress_ports.is_empty() {
        return numbers;
    }

    for site in sites(view).values().filter(|site| !site.is_unchecked) {
        match site.proxy_port {
            Some(ProxyPort::Ingress { .. }) => numbers.extend(&ingress_ports),
            Some(ProxyPort::Gateway(port)) if is_served_by(node, site) => numbers.extend([port]),
            Some(ProxyPort::Gateway(_)) | None => {}
        }
    }
    numbers
}
