//! `skiff policy trace`: shows whether one pod may connect to another, and which NetworkPolicy decides.

use anyhow::{Context as _, bail};
use skiff_client::kinds::{self, PodExt as _, PodSpecExt as _, ResourceExt as _};
use skiff_client::{Api, Selector};
use skiff_console::print::print_text;
use skiff_objects::network_policy::NetworkPolicy;
use skiff_objects::network_policy::trace::{Direction, Pod, Target, TraceEndpoint, Verdict, verdict};
use skiff_operations::connection::ClusterArgs;
use skiff_types::meta;
use std::net::IpAddr;
use std::process::ExitCode;

/// Inspect the effect of NetworkPolicies
#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Show whether a connection is allowed and which rule decides; exits with 1 if it is denied
    Trace {
        /// Source: [NAMESPACE/]POD, or an IP address
        from: String,
        /// Destination, in the same form; for a Service, use one of its pods
        to: String,
        /// Destination port: PORT or PORT/PROTOCOL
        port: String,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
}

/// One side of a connection, with its display name and node.
struct PodOrAddress {
    name: String,
    trace: TraceEndpoint,
    node: String,
    /// Whether the pod uses the host network.
    is_host: bool,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let Verb::Trace { from, to, port, cluster } = options.verb;
    let api = cluster.api()?;
    let target = target(&port)?;
    let from = resolve_endpoint(&api, &from).await?;
    let to = resolve_endpoint(&api, &to).await?;
    let port_label = format!("{}/{}", target.port, target.protocol);

    if let Some(reason) = exemption_reason(&from, &to) {
        print_text(&format!("{} may connect to {} on {port_label}: {reason}\n", from.name, to.name))?;
        return Ok(ExitCode::SUCCESS);
    }

    let mut is_allowed = true;
    for (direction, endpoint, preposition) in [(Direction::Egress, &from, "out of"), (Direction::Ingress, &to, "into")]
    {
        let outcome = match &endpoint.trace.pod {
            None => "no pod network, no policy".to_owned(),
            Some(pod) => {
                let policies = policies(&api, &pod.namespace).await?;
                let named = policies.iter().map(|(name, policy)| (name.as_str(), policy));
                let verdict = verdict(named, direction, &from.trace, &to.trace, &target);
                is_allowed &= !matches!(verdict, Verdict::Denied(_));
                describe_verdict(&verdict, direction)
            }
        };
        print_text(&format!("{preposition} {}: {outcome}\n", endpoint.name))?;
    }

    print_text(&format!(
        "{} {} connect to {} on {port_label}\n",
        from.name,
        if is_allowed { "may" } else { "may not" },
        to.name
    ))?;
    Ok(if is_allowed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn describe_verdict(verdict: &Verdict, direction: Direction) -> String {
    let field = if direction == Direction::Ingress { "ingress" } else { "egress" };
    match verdict {
        Verdict::Open => format!("no policy isolates it for {field}"),
        Verdict::Allowed(policy, rule) => format!("allowed by {policy}, spec.{field}[{rule}]"),
        Verdict::Denied(policies) => format!("isolated by {}, and no rule allows it", policies.join(", ")),
    }
}

/// Returns the reason if no policy can deny this connection.
fn exemption_reason(from: &PodOrAddress, to: &PodOrAddress) -> Option<&'static str> {
    let is_same_node = !from.node.is_empty() && from.node == to.node;
    if (from.is_host || to.is_host) && is_same_node {
        return Some("a node and its own pods always may");
    }
    (from.trace.ip.is_some() && from.trace.ip == to.trace.ip).then_some("a pod always reaches itself")
}

fn target(text: &str) -> anyhow::Result<Target> {
    let (port, protocol) = text.split_once('/').unwrap_or((text, "TCP"));
    let protocol = protocol.to_uppercase();
    match port.parse() {
        Ok(port) if port > 0 && ["TCP", "UDP", "SCTP"].contains(&protocol.as_str()) => Ok(Target { port, protocol }),
        _ => bail!("{text:?} is not a port: write 80, 53/UDP or 132/SCTP"),
    }
}

async fn resolve_endpoint(api: &Api, text: &str) -> anyhow::Result<PodOrAddress> {
    if let Ok(ip) = text.parse::<IpAddr>() {
        let trace = TraceEndpoint { ip: Some(ip), pod: None };
        return Ok(PodOrAddress { name: text.to_owned(), trace, node: String::new(), is_host: false });
    }

    let (namespace, name) = text.split_once('/').unwrap_or((&api.namespace, text));
    let object = api.namespaced::<kinds::Pod>(namespace).get(name).await?;
    let is_host = object.spec.as_ref().is_some_and(|spec| spec.host_network == Some(true));
    let namespace_object = api.all::<kinds::Namespace>().get(namespace).await?;

    let pod = Pod {
        namespace: namespace.to_owned(),
        namespace_labels: namespace_object.labels().clone(),
        labels: object.labels().clone(),
        ports: ports(&object),
    };
    let ip = object.status.as_ref().and_then(|status| status.pod_ip.as_ref()?.parse().ok());
    let trace = TraceEndpoint { ip, pod: (!is_host).then_some(pod) };
    let node = object.node_name().unwrap_or_default().to_owned();
    Ok(PodOrAddress { name: format!("{namespace}/{name}"), trace, node, is_host })
}

fn ports(pod: &kinds::Pod) -> Vec<(String, String, u16)> {
    let ports = pod.containers().iter().flat_map(|container| container.ports.iter().flatten());
    let named = ports.filter_map(|port| {
        let protocol = port.protocol.as_deref().unwrap_or("TCP");
        Some((protocol.to_owned(), port.name.clone()?, u16::try_from(port.container_port).ok()?))
    });
    named.collect()
}

async fn policies(api: &Api, namespace: &str) -> anyhow::Result<Vec<(String, NetworkPolicy)>> {
    let list = api.namespaced::<kinds::NetworkPolicy>(namespace).raw().list(&Selector::ALL).await;
    let list = list.with_context(|| format!("reading the network policies of {namespace}"))?;
    Ok(list.into_iter().map(|policy| (meta::name(&policy).to_owned(), NetworkPolicy::from(policy))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_written_with_their_protocol_or_without() {
        for (text, expected) in
            [("80", Some((80, "TCP"))), ("53/udp", Some((53, "UDP"))), ("0", None), ("http", None), ("80/ICMP", None)]
        {
            let target = target(text).ok();
            assert_eq!(target.as_ref().map(|t| (t.port, t.protocol.as_str())), expected, "{text:?}");
        }
    }
}
