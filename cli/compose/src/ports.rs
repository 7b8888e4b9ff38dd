//! Converts published ports to Services.

use crate::fields::{Fields, scalar};
use crate::names::{dns_label, selector};
use crate::output::{Context, Draft, push};
use crate::unsupported;
use anyhow::{Context as _, ensure};
use skiff_json::{Value, json};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;

/// A larger Service gets no node ports, because the cluster has few.
const NODE_PORTS_MAX: usize = 20;

/// Where a port is published. Each gets its own Service.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    AllNodes,
    AnyPort,
    Address(IpAddr),
}

pub fn convert(context: &mut Context<'_>, draft: &mut Draft) -> anyhow::Result<()> {
    // All ports are open to the service's networks anyway.
    draft.fields.texts("expose")?;
    let (path, name) = (draft.fields.at("ports"), draft.service.name.clone());
    let (mut places, mut targets) = (BTreeMap::<Place, Value>::new(), Value::Null);
    // A pod in the host's network has its ports there already.
    for entry in draft.fields.list("ports").into_iter().filter(|_| draft.pod.get("hostNetwork").is_none()) {
        let mut port = Fields::new(path.clone(), scalar(&entry).map_or(entry, |text| long_form(&text)))?;
        let target =
            port.parsed("target", "a port or a range", range)?.with_context(|| format!("{path}: a port is empty"))?;
        let published = port.parsed("published", "a port or a range", range)?.filter(|ports| *ports.start() > 0);
        let address =
            port.parsed("host_ip", "an IP address", |text| text.trim_matches(['[', ']']).parse::<IpAddr>().ok())?;
        let is_protocol = |text: &String| matches!(text.as_str(), "TCP" | "UDP" | "SCTP");
        let protocol =
            port.parsed("protocol", "tcp, udp or sctp", |text| Some(text.to_uppercase()).filter(is_protocol))?;
        let protocol = protocol.unwrap_or("TCP".into());
        port.rest.retain(|key, _| !matches!(key.as_str(), "mode" | "name" | "app_protocol"));
        unsupported::report(context, port)?;
        let place = match (address.filter(|address| !address.is_unspecified()), &published) {
            (Some(address), _) if address.is_loopback() => {
                let (namespace, port) = (&context.settings.namespace, target.start());
                let command = format!(
                    "skiff port-forward -n {namespace} deployment/{name} {}:{port}",
                    published.as_ref().map_or(port, |p| p.start())
                );
                context.warn(format!("{path}: a port on {address} is not published; reach it with `{command}`"));
                continue;
            }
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
        push(&mut targets, allowed);
        let ports = places.entry(place).or_default();
        for (port, target) in published.zip(target) {
            let name = format!("{}-{port}", protocol.to_lowercase());
            push(ports, json!({"name": name, "protocol": protocol, "port": port, "targetPort": target}));
        }
    }
    if let Some(policy) = draft.service.objects.iter_mut().find(|object| object["kind"] == "NetworkPolicy")
        && !targets.is_null()
    {
        push(&mut policy["spec"]["ingress"], json!({"ports": targets}));
    }
    draft.service.objects.extend(places.into_iter().map(|(place, ports)| service(context, &name, &place, ports)));
    Ok(())
}

fn service(context: &Context<'_>, name: &str, place: &Place, ports: Value) -> Value {
    let (suffix, mut spec) = match place {
        Place::AllNodes if ports.as_array().is_some_and(|ports| ports.len() > NODE_PORTS_MAX) => {
            ("ports".into(), json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false}))
        }
        Place::AllNodes => ("ports".into(), json!({"type": "LoadBalancer"})),
        Place::AnyPort => ("node-ports".into(), json!({"type": "NodePort"})),
        Place::Address(address) => (address.to_string(), json!({"externalIPs": [address]})),
    };
    spec["selector"] = selector(&context.project.name, name);
    spec["ports"] = ports;
    context.object("Service", &dns_label(&format!("{name}-{suffix}")), Some(name), json!({"spec": spec}))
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
