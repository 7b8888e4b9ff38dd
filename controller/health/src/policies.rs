//! Finds the ports of pods that NetworkPolicies close to everything but other pods.
//!
//! A pod sees a site's requests come from the client or from a node. Neither matches a selector, so a rule must have an
//! `ipBlock` or no peers at all. Any block counts, since Skiff does not know where the clients are.

use skiff_api::network_policy::trace::{self, Direction, Target, TraceEndpoint, Verdict};
use skiff_api::network_policy::{NetworkPolicy, Peer, Rule};
use skiff_view::{Pod, View};
use std::collections::BTreeMap;

/// By namespace, the policies with their names. Each `ipBlock` is widened to all sources.
pub(crate) struct Policies<'o>(BTreeMap<&'o str, Vec<(&'o str, NetworkPolicy)>>);

/// A port of a pod at which no address is admitted.
pub(crate) struct Denial {
    pub port: u16,
    /// The policies that isolate the pod.
    pub policies: Vec<String>,
}

impl<'o> Policies<'o> {
    pub fn new(view: &'o View) -> Policies<'o> {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for (key, policy) in view.network_policies.iter() {
            let Some(rules) = &policy.compiled.ingress else { continue };
            let ingress = Some(rules.iter().filter_map(widened).collect());
            let policy = NetworkPolicy { pods: policy.compiled.pods.clone(), ingress, ..NetworkPolicy::default() };
            all.entry(key.namespace.as_str()).or_default().push((key.name.as_str(), policy));
        }
        Policies(all)
    }

    pub fn denial(&self, pod: &Pod, protocol: &str, port: u16) -> Option<Denial> {
        let policies = self.0.get(pod.identity.key.namespace.as_str()).filter(|_| !pod.spec.host_network)?;

        let declared = pod.spec.containers.iter().chain(&pod.spec.init_containers).flat_map(|one| &one.ports);
        let ports = declared.filter_map(|port| {
            let protocol = port.protocol.as_deref().unwrap_or("TCP");
            Some((protocol.to_owned(), port.name.clone()?, u16::try_from(port.container_port).ok()?))
        });
        let traced = trace::Pod { labels: (*pod.labels).clone(), ports: ports.collect(), ..trace::Pod::default() };
        let to = TraceEndpoint { ip: None, pod: Some(traced) };

        let named = policies.iter().map(|(name, policy)| (*name, policy));
        let target = Target { port, protocol: protocol.into() };
        match trace::verdict(named, Direction::Ingress, &TraceEndpoint::default(), &to, &target) {
            Verdict::Denied(policies) => Some(Denial { port, policies }),
            Verdict::Open | Verdict::Allowed(..) => None,
        }
    }
}

/// `None` for a rule that admits only pods.
fn widened(rule: &Rule) -> Option<Rule> {
    let is_block = |peer: &Peer| matches!(peer, Peer::Block { .. });
    let admits_addresses = rule.peers.as_ref().is_none_or(|peers| peers.iter().any(is_block));
    admits_addresses.then(|| Rule { peers: None, ports: rule.ports.clone() })
}
