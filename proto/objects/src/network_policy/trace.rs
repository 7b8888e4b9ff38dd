//! NetworkPolicy tracing: finds the policy that allows or denies a connection at each endpoint.

use super::{Labels, NetworkPolicy, Number, Peer, Port, Rule, matches};
use std::net::IpAddr;

/// A connection endpoint: a pod or a plain address.
#[derive(Clone, Debug, Default)]
pub struct TraceEndpoint {
    /// `None` for a pod with no IP yet.
    pub ip: Option<IpAddr>,
    pub pod: Option<Pod>,
}

/// The pod attributes that policies match on. Host-network pods are treated as plain addresses.
#[derive(Clone, Debug, Default)]
pub struct Pod {
    pub namespace: String,
    pub namespace_labels: Labels,
    pub labels: Labels,
    /// Named ports: protocol, name and number.
    pub ports: Vec<(String, String, u16)>,
}

/// The destination port of a connection.
#[derive(Clone, Debug)]
pub struct Target {
    pub port: u16,
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Ingress,
    Egress,
}

/// The decision of a namespace's policies for a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// No policy isolates the pod in this direction.
    Open,
    /// The first allowing policy and the zero-based index of its rule.
    Allowed(String, usize),
    /// The policies that isolate the pod. None of their rules allows the connection.
    Denied(Vec<String>),
}

/// Evaluates named policies at one endpoint of a connection: `to` for `Ingress`, `from` for `Egress`.
pub fn verdict<'p>(
    policies: impl IntoIterator<Item = (&'p str, &'p NetworkPolicy)>,
    direction: Direction,
    from: &TraceEndpoint,
    to: &TraceEndpoint,
    target: &Target,
) -> Verdict {
    let (subject, remote) = if direction == Direction::Ingress { (to, from) } else { (from, to) };
    let Some(pod) = &subject.pod else { return Verdict::Open };

    let mut isolating = Vec::new();
    for (name, policy) in policies.into_iter().filter(|(_, policy)| policy.selects(&pod.labels)) {
        let rules = if direction == Direction::Ingress { &policy.ingress } else { &policy.egress };
        let Some(rules) = rules else { continue };
        if let Some(rule) = rules.iter().position(|rule| allows(rule, remote, to, target)) {
            return Verdict::Allowed(name.to_owned(), rule);
        }
        isolating.push(name.to_owned());
    }
    if isolating.is_empty() { Verdict::Open } else { Verdict::Denied(isolating) }
}

fn allows(rule: &Rule, remote: &TraceEndpoint, to: &TraceEndpoint, target: &Target) -> bool {
    let is_peer = |peer: &Peer| match peer {
        Peer::Pods(pods) => remote.pod.as_ref().is_some_and(|pod| {
            pods.matches_namespace(&pod.namespace, &pod.namespace_labels) && matches(&pods.pods, &pod.labels)
        }),
        Peer::Block { cidr, except } => remote.ip.is_some_and(|ip| {
            let contains_ip = |block: &String| is_within(ip, block);
            contains_ip(cidr) && !except.iter().any(contains_ip)
        }),
    };
    rule.peers.as_ref().is_none_or(|peers| peers.iter().any(is_peer))
        && rule.ports.as_ref().is_none_or(|ports| ports.iter().any(|port| matches_port(port, to, target)))
}

fn matches_port(port: &Port, to: &TraceEndpoint, target: &Target) -> bool {
    let is_target_port = |name: &String| {
        let mut ports = to.pod.iter().flat_map(|pod| &pod.ports);
        ports.any(|(protocol, port_name, number)| {
            *protocol == port.protocol && port_name == name && *number == target.port
        })
    };
    port.protocol == target.protocol
        && match &port.number {
            Number::Every => true,
            Number::Range(first, last) => (*first..=*last).contains(&target.port),
            Number::Named(name) => is_target_port(name),
        }
}

fn is_within(ip: IpAddr, block: &str) -> bool {
    skiff_types::cidr::parse_network(block).is_some_and(|block| block.contains(&ip))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::{Value, json};

    #[test]
    fn reports_deciding_policy() {
        let pod = |app: &str, last_octet: u8| TraceEndpoint {
            ip: Some(IpAddr::from([10, 42, 0, last_octet])),
            pod: Some(Pod {
                namespace: "d".into(),
                labels: Labels::from([("app".to_owned(), app.to_owned())]),
                ports: vec![("TCP".into(), "http".into(), 8080)],
                ..Pod::default()
            }),
        };

        let outside = TraceEndpoint { ip: Some(IpAddr::from([192, 0, 2, 1])), pod: None };
        let check = |specs: &[Value], from: &TraceEndpoint, port: u16, expected: Verdict| {
            let policies: Vec<_> = specs.iter().map(|spec| NetworkPolicy::new("d", spec)).collect();
            let named = ["p0", "p1"].into_iter().zip(&policies);
            let target = Target { port, protocol: "TCP".into() };
            assert_eq!(verdict(named, Direction::Ingress, from, &pod("db", 1), &target), expected, "{specs:?}");
        };

        let deny = json!({"podSelector": {}, "policyTypes": ["Ingress"]});
        let client = json!([{"ports": [{"port": 1}]}, {"from": [{"podSelector": {"matchLabels": {"app": "web"}}}], "ports": [{"port": "http"}]}]);
        let client = json!({"podSelector": {}, "policyTypes": ["Ingress"], "ingress": client});
        let block = json!([{"from": [{"ipBlock": {"cidr": "192.0.2.0/24", "except": ["192.0.2.128/25"]}}]}]);
        let block = json!({"podSelector": {}, "policyTypes": ["Ingress"], "ingress": block});

        check(&[], &pod("web", 2), 8080, Verdict::Open);
        check(&[json!({"policyTypes": ["Egress"]})], &pod("web", 2), 8080, Verdict::Open);
        check(std::slice::from_ref(&deny), &pod("web", 2), 8080, Verdict::Denied(vec!["p0".into()]));
        check(&[deny.clone(), client.clone()], &pod("web", 2), 8080, Verdict::Allowed("p1".into(), 1));
        check(&[deny.clone(), client.clone()], &pod("web", 2), 80, Verdict::Denied(vec!["p0".into(), "p1".into()]));
        check(&[client], &outside, 1, Verdict::Allowed("p0".into(), 0));
        check(&[deny, block], &outside, 80, Verdict::Allowed("p1".into(), 0));
    }
}
