//! Checks that published ports are free on the nodes, and publishes them on the nodes' loopback.

use super::service::ServiceExt as _;
use super::sites;
use crate::cluster::object::{Object as _, as_kind};
use crate::cluster::objects::Objects;
use crate::cluster::pod_spec::ServiceSpec as _;
use crate::cluster::workload::Workload;
use crate::project::survey::{Survey, node_addresses};
use anyhow::Context as _;
use futures_util::future::join_all;
use skiff_client::kinds::{ContainerPort, Event, Node, NodeExt as _, ResourceExt as _, Service};
use skiff_client::{Patch, ResultExt as _, Selector};
use skiff_compose::{Conversion, LOOPBACK_ANNOTATION};
use skiff_json::{Value, json};
use skiff_types::keys::LOOPBACK_CONDITION;
use skiff_types::meta;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

/// How long a node may take to list its ports, and a published port to get its address.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A protocol and an address. The unspecified address stands for those of every node.
type Port = (String, SocketAddr);

fn port_at(protocol: Option<&str>, ip: IpAddr, number: i32) -> Option<Port> {
    Some((protocol?.to_owned(), SocketAddr::new(ip, number.try_into().ok()?)))
}

fn service_ports(service: &Service) -> Vec<Port> {
    if service.is_load_balancer() {
        let entries = service.ports().iter();
        return entries
            .filter_map(|entry| port_at(entry.protocol.as_deref(), Ipv4Addr::UNSPECIFIED.into(), entry.port))
            .collect();
    }

    let entries = service.annotation(LOOPBACK_ANNOTATION).unwrap_or_default().split(',');
    let pairs = entries.filter_map(|entry| entry.split_once('/'));
    pairs.filter_map(|(address, protocol)| Some((protocol.to_owned(), address.parse().ok()?))).collect()
}

fn host_port(entry: &ContainerPort) -> Option<Port> {
    port_at(entry.protocol.as_deref(), entry.host_ip.as_ref()?.parse().ok()?, entry.host_port?)
}

/// The ports of an object of any kind.
fn published_ports(object: &Value) -> Vec<Port> {
    match Workload::read(object) {
        Some(workload) => workload.container_ports().filter_map(host_port).collect(),
        None => as_kind(object).as_ref().map(service_ports).unwrap_or_default(),
    }
}

fn overlaps(left: &Port, right: &Port) -> bool {
    let is_any = left.1.ip().is_unspecified() || right.1.ip().is_unspecified();
    left.0 == right.0 && left.1.port() == right.1.port() && (is_any || left.1.ip() == right.1.ip())
}

/// Describes each newly published port that is in use.
pub async fn conflicts(objects: &Objects, survey: &Survey, conversion: &Conversion) -> anyhow::Result<Vec<String>> {
    let live_ports: Vec<_> = survey.live.iter().flat_map(published_ports).collect();
    let wanted_ports: Vec<_> = conversion
        .objects()
        .flat_map(|object| published_ports(object).into_iter().map(move |port| (object.service(), port)))
        .collect();
    let mut new: Vec<_> = wanted_ports.iter().filter(|(_, port)| !live_ports.contains(port)).collect();

    let mut problems = Vec::new();
    for (name, port) in &wanted_ports {
        if let Some((other, _)) = wanted_ports.iter().find(|(other, taken)| other < name && overlaps(port, taken)) {
            problems.push(format!("{other} and {name} both publish port {}; change one of them", port.1.port()));
        }
    }
    if new.is_empty() {
        return Ok(problems);
    }

    for other in objects.in_cluster::<Service>("").await?.iter().filter(|other| !objects.owns(*other)) {
        for taken in service_ports(other) {
            for (name, port) in new.extract_if(.., |(_, port)| overlaps(port, &taken)) {
                // The second of two load balancers gets node ports instead.
                if !port.1.ip().is_unspecified() || !taken.1.ip().is_unspecified() {
                    let owner = format!("{} in the namespace {}", other.describe(), other.namespace());
                    problems.push(format!("{name} cannot publish {}, which {owner} has; choose another port", port.1));
                }
            }
        }
    }

    let ingresses = sites::served(objects).await?;
    let nodes: Vec<_> = survey.nodes.iter().filter(|node| node.is_ready()).collect();
    for (node, held) in nodes.iter().zip(join_all(nodes.iter().map(|node| listeners(objects, node))).await) {
        let node_name = node.name();
        let held =
            held.inspect_err(|error| eprintln!("warning: cannot check the ports of the node {node_name}: {error:#}"));

        let is_served = |ip: IpAddr| {
            ip.is_unspecified() || ip == Ipv4Addr::LOCALHOST || node_addresses(node).any(|address| address == ip)
        };
        for (name, port) in new.iter().filter(|(_, port)| port.1.ip().is_loopback() || is_served(port.1.ip())) {
            if held.iter().flatten().any(|taken| taken == port || (overlaps(port, taken) && is_served(taken.1.ip()))) {
                let number = i32::from(port.1.port());
                if let Some((_, hosts)) =
                    ingresses.as_ref().filter(|(ports, _)| ports.contains(&number) && port.0 == "TCP")
                {
                    let problem = sites::port_is_taken(name, number, hosts);
                    if !problems.contains(&problem) {
                        problems.push(problem);
                    }
                    continue;
                }

                problems.push(format!(
                    "{name} cannot publish port {}/{}: address already in use by a program on the node {node_name}; stop that \
                     program, or choose another port",
                    port.1.port(),
                    port.0.to_lowercase()
                ));
            }
        }
    }
    Ok(problems)
}

async fn listeners(objects: &Objects, node: &Node) -> anyhow::Result<Vec<Port>> {
    let path = objects.api.all::<Node>().subresource("proxy/listeners").path(node.name(), &[]);
    let response = tokio::time::timeout(TIMEOUT * 5, objects.api.get(&path)).await.context("it does not respond")?;
    Ok(skiff_json::from_value(response?)?)
}

/// Grants a live Service the loopback ports that the file gives it. That takes rights which tenants lack.
pub async fn publish_on_loopback(
    objects: &Objects,
    survey: &Survey,
    wanted: &Service,
    live: &Service,
) -> anyhow::Result<()> {
    let entries = wanted.annotation(LOOPBACK_ANNOTATION).unwrap_or_default();
    if live.on_loopback() == entries {
        return Ok(());
    }

    let now = meta::format_time(jiff::Timestamp::now());
    let condition = json!({"type": LOOPBACK_CONDITION, "status": "True", "reason": "Published", "message": entries, "lastTransitionTime": now});
    let patch = json!({"status": {"conditions": [condition]}});
    let statuses = objects.of::<Service>().subresource("status");
    let is_granted = survey.allows_host_access
        && statuses.patch(wanted.name(), Patch::Strategic(&patch)).await.if_permitted()?.is_some();
    if !is_granted && !wanted.is_load_balancer() {
        eprintln!(
            "warning: this project may not publish on the nodes' loopback; use `skiff port-forward -n {} {} {}`",
            objects.api.namespace,
            wanted.describe(),
            wanted.ports().first().map_or(0, |entry| entry.port)
        );
    }
    Ok(())
}

pub async fn warn_of_taken_ports(objects: &Objects) -> anyhow::Result<()> {
    let is_pending = |service: &Service| service.is_load_balancer() && service.balancers().is_empty();
    let mut watch = objects.of::<Service>().watch(&objects.selector());
    watch.until(TIMEOUT, |services| !services.iter().any(is_pending)).await?;

    for published in watch.items().iter().filter(|service| is_pending(service)) {
        let about = format!("involvedObject.uid={},type=Warning", published.uid());
        let events = objects.of::<Event>().list(&Selector::fields(about)).await?;
        let reason = events.first().and_then(|event| event.message.as_deref()).unwrap_or("they have no address yet");
        eprintln!("warning: the ports of {} are published on node ports instead: {reason}", published.service());
    }
    Ok(())
}
