//! Collects the hostnames that Ingresses and Gateways claim, and resolves which namespace owns each. Both may name the
//! same host, and only one namespace can get its certificate.

use super::gateway::{Gateway, Route};
use k8s_openapi::api::networking::v1::Ingress;
use skiff_routing::ownership::{CLAIMED_AT, ClaimTimes, HostClaim, Owners, SHARE_WITH, wildcards_over};
use skiff_types::meta::annotation;
use skiff_view::{Identity, Resource, View};
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Claim<'a> {
    /// Empty means any host.
    pub host: &'a str,
    pub since: i64,
    pub kind: &'static str,
    pub claimant: &'a Identity,
    /// None for an Ingress, which uses the Ingress ports.
    pub port: Option<u16>,
    /// Whether its Gateway has its own addresses.
    pub is_dedicated: bool,
    /// Whether it is served on the addresses of all nodes.
    is_everywhere: bool,
    share_with: &'a str,
}

/// Applies the ownership rule. Returns the owners, and each rejected claim with the namespace that owns its host.
pub(super) fn resolve_owners(mut claims: Vec<Claim<'_>>) -> (Owners<'_>, Vec<(Claim<'_>, &str)>) {
    claims.sort_by_key(|Claim { since, claimant, .. }| (*since, claimant.key.clone()));

    let mut owners = Owners::default();
    let mut rejected = Vec::new();
    for claim in claims {
        let Claim { host, claimant, port, share_with, .. } = claim;
        let outcome = owners.claim(HostClaim {
            host,
            namespace: &claimant.key.namespace,
            is_gateway: port.is_some(),
            share_with,
        });
        if let Err(owner) = outcome {
            rejected.push((claim, owner));
        }
    }

    (owners, rejected)
}

/// The named hosts that Gateways have on each port of all nodes, with the time and the namespace of the oldest claim.
pub(super) struct GatewayHosts<'a>(BTreeMap<(u16, String), (i64, &'a str)>);

impl<'a> GatewayHosts<'a> {
    pub fn new(gateways: &'a [Gateway<'_>], routes: &'a [Route<'_>]) -> GatewayHosts<'a> {
        let mut oldest = BTreeMap::new();
        for claim in of_gateways(gateways, routes).into_iter().filter(|claim| claim.is_everywhere) {
            let Some(port) = claim.port else { continue };
            let found = (claim.since, claim.claimant.key.namespace.as_str());
            let known = oldest.entry((port, claim.host.to_owned())).or_insert(found);
            *known = found.min(*known);
        }
        GatewayHosts(oldest)
    }

    /// The other namespace that gets the requests on this port for an Ingress's host, which was claimed at `since`.
    pub fn rival(&self, port: u16, host: &str, since: i64, namespace: &str) -> Option<&'a str> {
        let mut nearest_first = [host.to_owned()].into_iter().chain(wildcards_over(host));
        let &(claimed_at, owner) = nearest_first.find_map(|name| self.0.get(&(port, name)))?;
        (!host.is_empty() && claimed_at < since && owner != namespace).then_some(owner)
    }
}

pub(super) fn ingresses() -> Resource {
    Resource::new("networking.k8s.io", "v1", "ingresses")
}

/// The hosts in an Ingress's rules. The API accepts only lowercase hosts, and an empty one means any host.
pub(super) fn hosts(ingress: &Ingress) -> BTreeSet<&str> {
    let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
    let hosts: BTreeSet<_> = rules.map(|rule| rule.host.as_deref().unwrap_or_default()).collect();
    if hosts.is_empty() { BTreeSet::from([""]) } else { hosts }
}

pub(super) fn of_ingresses(view: &View) -> Vec<Claim<'_>> {
    let mut claims = Vec::new();
    for (key, ingress) in view.served_ingresses() {
        let Some(claimant) = view.identity_at(&ingresses(), key) else { continue };
        let annotation = |key: &str| ingress.metadata.annotations.as_ref()?.get(key).map(String::as_str);
        let created = ingress.metadata.creation_timestamp.as_ref().map_or(0, |time| time.0.as_second());
        let times = ClaimTimes::new(created, annotation(CLAIMED_AT));
        let share_with = annotation(SHARE_WITH).unwrap_or_default();

        let hosts = hosts(ingress).into_iter();
        claims.extend(hosts.map(|host| Claim {
            host,
            since: times.since(host),
            kind: "Ingress",
            claimant,
            port: None,
            is_dedicated: false,
            is_everywhere: true,
            share_with,
        }));
    }
    claims
}

/// A listener without a hostname claims the hosts of its routes.
pub(super) fn of_gateways<'a>(gateways: &'a [Gateway<'_>], routes: &'a [Route<'_>]) -> Vec<Claim<'a>> {
    let mut claims = Vec::new();
    for (gateway, listener) in
        gateways.iter().flat_map(|gateway| gateway.served().map(move |listener| (gateway, listener)))
    {
        if listener.socket().is_udp {
            continue;
        }

        let claimant = &*gateway.object.identity;
        let port = listener.port;
        let dedicated = gateway.dedicated();
        let claim = |host: &'a String, since| Claim {
            host,
            since,
            kind: gateway.kind(),
            claimant,
            port: Some(port),
            is_dedicated: dedicated.is_some(),
            is_everywhere: dedicated.is_none() && listener.addresses.is_empty(),
            share_with: annotation(&gateway.object.json, SHARE_WITH).unwrap_or_default(),
        };
        if !listener.host.is_empty() {
            claims.push(claim(&listener.host, listener.since));
            continue;
        }

        for route in routes.iter().filter_map(|route| route.served.as_ref()) {
            let attachments = route.attachments.iter().filter(|attachment| {
                attachment.dedicated == dedicated
                    && attachment.addresses == listener.addresses
                    && attachment.port == port
                    && !attachment.is_udp
                    && attachment.listener_host.is_empty()
            });
            for (attachment, host) in
                attachments.flat_map(|attachment| attachment.hosts.iter().map(move |host| (attachment, host)))
            {
                let since = attachment.claimed_at.get(host).copied().unwrap_or(route.since);
                claims.push(claim(host, if host.is_empty() { listener.since } else { since }));
            }
        }
    }
    claims
}
