//! Checks that published ports are free on the nodes, and publishes them on the nodes' loopback.

use super::containers::specs;
use super::objects::{Objects, describe, if_permitted, kind, service, template};
use super::sites;
use super::state::POLL_INTERVAL;
use super::survey::{Survey, addresses};
use anyhow::Context as _;
use futures_util::future::join_all;
use skiff_compose::{Conversion, LOOPBACK_ANNOTATION};
use skiff_json::{Value, json};
use skiff_network::rules::LOOPBACK_CONDITION;
use skiff_operations::connection::query;
use skiff_operations::objects::is_ready;
use skiff_operations::polling::Poller;
use skiff_types::meta;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

/// How long a node may take to list its ports, and a published port to get its address.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A protocol and an address. The unspecified address stands for those of every node.
type Port = (String, SocketAddr);

fn published_ports(object: &Value) -> Vec<Port> {
    let port = |entry: &Value, ip: IpAddr, field: &str| {
        Some((entry["protocol"].as_str()?.to_owned(), SocketAddr::new(ip, entry[field].as_u64()?.try_into().ok()?)))
    };
    if object["spec"]["type"] == "LoadBalancer" {
        let entries = meta::list_at(object, &["spec", "ports"]).iter();
        return entries.filter_map(|entry| port(entry, Ipv4Addr::UNSPECIFIED.into(), "port")).collect();
    }

    let on_loopback =
        meta::annotation(object, LOOPBACK_ANNOTATION).unwrap_or_default().split(',').filter_map(|entry| {
            let (address, protocol) = entry.split_once('/')?;
            Some((protocol.to_owned(), address.parse().ok()?))
        });
    let host_ports = specs(template(object)).flat_map(|spec| meta::list_at(spec, &["ports"]));
    host_ports
        .filter_map(|entry| port(entry, entry["hostIP"].as_str()?.parse().ok()?, "hostPort"))
        .chain(on_loopback)
        .collect()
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
        .flat_map(|object| published_ports(object).into_iter().map(move |port| (service(object), port)))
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

    for other in objects.in_cluster("Service", "").await?.iter().filter(|other| !objects.owns(other)) {
        for taken in published_ports(other) {
            for (name, port) in new.extract_if(.., |(_, port)| overlaps(port, &taken)) {
                // The second of two load balancers gets node ports instead.
                if !port.1.ip().is_unspecified() || !taken.1.ip().is_unspecified() {
                    let owner = format!("{} in the namespace {}", describe(other), meta::namespace(other));
                    problems.push(format!("{name} cannot publish {}, which {owner} has; choose another port", port.1));
                }
            }
        }
    }

    let ingresses = sites::served(objects).await?;
    let nodes: Vec<_> = survey.nodes.iter().filter(|node| is_ready(node)).collect();
    for (node, held) in nodes.iter().zip(join_all(nodes.iter().map(|node| listeners(objects, node))).await) {
        let node_name = meta::name(node);
        let held =
            held.inspect_err(|error| eprintln!("warning: cannot check the ports of the node {node_name}: {error:#}"));

        let is_served = |ip: IpAddr| {
            ip.is_unspecified() || ip == Ipv4Addr::LOCALHOST || addresses(node).any(|address| address == ip)
        };
        for (name, port) in new.iter().filter(|(_, port)| port.1.ip().is_loopback() || is_served(port.1.ip())) {
            if held.iter().flatten().any(|taken| taken == port || (overlaps(port, taken) && is_served(taken.1.ip()))) {
                let number = u64::from(port.1.port());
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

async fn listeners(objects: &Objects, node: &Value) -> anyhow::Result<Vec<Port>> {
    let path = format!("/api/v1/nodes/{}/proxy/listeners", meta::name(node));
    let response = tokio::time::timeout(TIMEOUT * 5, objects.api.get(&path)).await.context("it does not respond")?;
    Ok(skiff_json::from_value(response?)?)
}

/// The entries that nodes serve on their loopback.
pub fn on_loopback(published: &Value) -> &str {
    let mut conditions = meta::list_at(published, &["status", "conditions"]).iter();
    conditions
        .find(|condition| condition["type"] == LOOPBACK_CONDITION)
        .map_or("", |found| meta::str_at(found, &["message"]))
}

/// Grants a live Service the loopback ports that the file gives it. That takes rights which tenants lack.
pub async fn publish_on_loopback(
    objects: &Objects,
    survey: &Survey,
    wanted: &Value,
    live: &Value,
) -> anyhow::Result<()> {
    let entries = meta::annotation(wanted, LOOPBACK_ANNOTATION).unwrap_or_default();
    if kind(wanted) != "Service" || on_loopback(live) == entries {
        return Ok(());
    }

    let now = meta::format_time(jiff::Timestamp::now());
    let condition = json!({"type": LOOPBACK_CONDITION, "status": "True", "reason": "Published", "message": entries, "lastTransitionTime": now});
    let patch = json!({"status": {"conditions": [condition]}});
    let path = objects.path(wanted) + "/status";
    let is_granted = survey.allows_host_access
        && if_permitted(objects.api.patch(&path, "application/strategic-merge-patch+json", &patch).await)?.is_some();
    if !is_granted && wanted["spec"]["type"] != "LoadBalancer" {
        eprintln!(
            "warning: this project may not publish on the nodes' loopback; use `skiff port-forward -n {} {} {}`",
            objects.api.namespace,
            describe(wanted),
            wanted["spec"]["ports"][0]["port"]
        );
    }
    Ok(())
}

pub async fn warn_of_taken_ports(objects: &Objects) -> anyhow::Result<()> {
    let list_pending = || async {
        let mut services = objects.list(&["Service"]).await?;
        services.retain(|found| {
            found["spec"]["type"] == "LoadBalancer" && found["status"]["loadBalancer"]["ingress"][0].is_null()
        });
        anyhow::Ok(services)
    };
    let pending = Poller::new(POLL_INTERVAL, TIMEOUT).watch(list_pending, Vec::is_empty).await?;

    for published in pending {
        let about = format!("involvedObject.uid={},type=Warning", meta::uid(&published));
        let events = objects.api.get(&(objects.collection("Event") + &query(&[("fieldSelector", &about)]))).await?;
        let reason = events["items"][0]["message"].as_str().unwrap_or("they have no address yet");
        eprintln!("warning: the ports of {} are published on node ports instead: {reason}", service(&published));
    }
    Ok(())
}
