//! Converts published ports to Services.

use crate::fields::{Fields, scalar};
use crate::names::{LOOPBACK_ANNOTATION, dns_label, selector};
use crate::output::{Context, Draft, HOSTNAME};
use crate::unsupported;
use anyhow::{Context as _, ensure};
use skiff_compose_proto::annotations::FALL_BACK_TO_UNREADY;
use skiff_json::{Value, json};
use skiff_routing::ports::{IPV6_PORTS, IPV6_PORTS_MAX, NODE_PORTS, OF_SKIFF};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;

/// A larger Service gets no node ports, because the cluster has few.
const NODE_PORTS_MAX: usize = 20;
/// The share of their range that such a Service may publish.
const OWN_NODE_PORTS_MAX: usize = 256;
/// Each port on the loopback costs every packet of a node two rules.
const LOOPBACK_PORTS_MAX: usize = 128;

/// Where a port is published. Each gets its own Service.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    AllNodes,
    AnyPort,
    Address(IpAddr),
}

pub fn convert(context: &mut Context<'_>, draft: &mut Draft) -> anyhow::Result<()> {
    // All ports are open to the service's networks anyway.
    draft.fields.texts("expose")?;
    let path = draft.fields.at("ports");
    let name = draft.service.name.clone();
    let mut places = BTreeMap::<Place, Value>::new();
    let mut seen = BTreeSet::new();
    let mut with_ipv6 = BTreeSet::new();

    // A pod in the host's network has its ports there already.
    let has_own_network = draft.pod.get("hostNetwork").is_none();
    for entry in draft.fields.list("ports").into_iter().filter(|_| has_own_network) {
        let mut port = Fields::new(path.clone(), scalar(&entry).map_or(entry, |text| long_form(&text)))?;
        let target =
            port.parsed("target", "a port or a range", range)?.with_context(|| format!("{path}: a port is empty"))?;
        let published = port.parsed("published", "a port or a range", range)?.filter(|ports| *ports.start() > 0);
        let address =
            port.parsed("host_ip", "an IP address", |text| text.trim_matches(['[', ']']).parse::<IpAddr>().ok())?;
        let address = address.or(draft.host_ip);
        let is_protocol = |text: &String| matches!(text.as_str(), "TCP" | "UDP" | "SCTP");
        let protocol =
            port.parsed("protocol", "tcp, udp or sctp", |text| Some(text.to_uppercase()).filter(is_protocol))?;
        let protocol = protocol.unwrap_or("TCP".into());

        port.rest.retain(|key, _| !matches!(key.as_str(), "mode" | "name" | "app_protocol"));
        unsupported::report(context, port)?;
        let place = match (address.filter(|address| !address.is_unspecified()), &published) {
            (Some(address), _) => Place::Address(address),
            (None, Some(_)) => Place::AllNodes,
            (None, None) => Place::AnyPort,
        };

        let published = published.unwrap_or(target.clone());
        ensure!(target.len() == 1 || target.len() == published.len(), "{path}: two ranges differ in length");
        let mut allowed = json!({"protocol": protocol, "port": target.start()});
        if target.len() > 1 {
            allowed["endPort"] = (*target.end()).into();
        }
        draft.admit(context, allowed, address.is_some_and(|address| address.is_loopback()));

        let skipped =
            if place == Place::AllNodes { ports_of_skiff(context, &path, &published, &protocol) } else { Vec::new() };
        let published_ports = published.clone().filter(|port| !skipped.contains(port));
        if place == Place::AllNodes && address.is_none_or(|address| address.is_ipv6()) && protocol != "SCTP" {
            with_ipv6.extend(published_ports.map(|port| (port, protocol.clone())));
        }

        let new_ports = published.zip(target).filter(|(port, _)| !skipped.contains(port));
        let new_ports = new_ports.filter(|pair| seen.insert((place, protocol.clone(), *pair)));

        // A Service cannot have the address of a node.
        if let Some(node) = address.and_then(|address| context.settings.node_addresses.get(&address)) {
            draft.select_nodes(HOSTNAME, node)?;
            draft.is_exclusive = true;
            for (port, target) in new_ports {
                let entry = json!({"containerPort": target, "hostIP": address, "hostPort": port, "protocol": protocol});
                append(&mut draft.container["ports"], entry);
            }
            continue;
        }

        let ports = places.entry(place).or_default();
        for (port, target) in new_ports {
            let name = format!("{}-{port}", protocol.to_lowercase());
            append(ports, json!({"name": name, "protocol": protocol, "port": port, "targetPort": target}));
        }
    }

    for (place, ports) in places {
        let mut service = service(context, &name, &place, ports);
        if place == Place::AllNodes && !with_ipv6.is_empty() {
            let entries = with_ipv6.iter().take(IPV6_PORTS_MAX).map(|(port, protocol)| format!("{port}/{protocol}"));
            service["metadata"]["annotations"][IPV6_PORTS] = entries.collect::<Vec<_>>().join(",").into();
        }
        draft.service.objects.push(service);
    }
    Ok(())
}

/// The ports that a range skips, each with a warning.
fn ports_of_skiff(context: &mut Context<'_>, path: &str, range: &RangeInclusive<u16>, protocol: &str) -> Vec<u16> {
    let mut skipped = Vec::new();
    for (_, port, purpose) in OF_SKIFF.iter().filter(|(own, port, _)| *own == protocol && range.contains(port)) {
        if range.len() > 1 {
            let protocol = protocol.to_lowercase();
            context.warn(format!("{path}: the range skips port {port}/{protocol}, which Skiff uses for {purpose}"));
            skipped.push(*port);
        }
    }
    skipped
}

/// Unlike [`crate::output::push`], it does not search the list, which a range makes thousands of ports long.
fn append(list: &mut Value, port: Value) {
    match list {
        Value::Array(ports) => ports.push(port),
        _ => *list = json!([port]),
    }
}

/// A port in the range of node ports is served only as its Service's node port. The API server sees to that for a
/// Service that gets node ports anyway.
fn request_own_node_ports(ports: &mut Value) {
    let is_in_range =
        |entry: &&mut Value| entry["port"].as_u64().is_some_and(|port| NODE_PORTS.contains(&(port as u16)));
    let entries: Vec<_> = ports.as_array_mut().into_iter().flatten().filter(is_in_range).collect();

    if entries.len() <= OWN_NODE_PORTS_MAX {
        for entry in entries {
            entry["nodePort"] = entry["port"].clone();
        }
    }
}

fn service(context: &Context<'_>, name: &str, place: &Place, mut ports: Value) -> Value {
    let (suffix, mut spec) = match place {
        Place::AllNodes if ports.as_array().is_some_and(|ports| ports.len() > NODE_PORTS_MAX) => {
            request_own_node_ports(&mut ports);
            ("ports".into(), json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false}))
        }
        Place::AllNodes => ("ports".into(), json!({"type": "LoadBalancer"})),
        Place::AnyPort => ("node-ports".into(), json!({"type": "NodePort"})),
        Place::Address(address) if address.is_loopback() => (address.to_string(), json!({})),
        Place::Address(address) => (address.to_string(), json!({"externalIPs": [address]})),
    };
    spec["selector"] = selector(&context.project.name, name);
    spec["ports"] = ports.clone();
    let mut service =
        context.object("Service", &dns_label(&format!("{name}-{suffix}")), Some(name), json!({"spec": spec}));
    // Docker publishes a port whatever the container's health.
    service["metadata"]["annotations"][FALL_BACK_TO_UNREADY] = "true".into();

    let loopback = match place {
        Place::AllNodes => "127.0.0.1".to_owned(),
        Place::Address(IpAddr::V4(address)) if address.is_loopback() => address.to_string(),
        Place::Address(IpAddr::V6(address)) if address.is_loopback() => format!("[{address}]"),
        _ => return service,
    };
    let entry = |port: &Value| format!("{loopback}:{}/{}", port["port"], port["protocol"].as_str().unwrap_or_default());
    let entries: Vec<_> = ports.as_array().into_iter().flatten().take(LOOPBACK_PORTS_MAX).map(entry).collect();
    service["metadata"]["annotations"][LOOPBACK_ANNOTATION] = entries.join(",").into();
    service
}

/// Splits `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]`.
fn long_form(text: &str) -> Value {
    let (ports, protocol) = text.split_once('/').unwrap_or((text, ""));
    let mut parts = ports.rsplitn(3, ':').map(str::trim);
    json!({"target": parts.next(), "published": parts.next(), "host_ip": parts.next(), "protocol": protocol})
}

fn range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?).filter(|range| !range.is_empty())
}
