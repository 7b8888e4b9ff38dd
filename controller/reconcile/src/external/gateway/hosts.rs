//! Keeps routes from the hosts of other namespaces, on every address and port. Browsers send a host's cookies to all
//! its ports, and a client that is led to a pool address would take that for the host's own.

use super::super::claims;
use super::listeners::Gateway;
use super::routes::Route;
use super::verdict::fault;
use skiff_routing::Attachment;
use skiff_routing::ownership::{Owners, SHARE_WITH};
use skiff_view::View;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Identifies a listener: its dedicated Gateway, its addresses, its port, whether that is UDP, and its host.
pub type ListenerKey<'a> = (Option<String>, &'a [IpAddr], u16, bool, &'a str);

pub fn listener_of(to: &Attachment) -> ListenerKey<'_> {
    (to.dedicated.clone(), &to.addresses, to.port, to.is_udp, &to.listener_host)
}

/// The served listeners, each with the Gateway or ListenerSet that has it.
pub fn listeners<'a, 'v>(
    gateways: &'a [Gateway<'v>],
) -> BTreeMap<ListenerKey<'a>, (&'a Gateway<'v>, &'a skiff_routing::Listener)> {
    let mut by_key = BTreeMap::new();
    for gateway in gateways {
        for listener in gateway.served() {
            let key =
                (gateway.dedicated(), &*listener.addresses, listener.port, listener.socket().is_udp, &*listener.host);
            by_key.entry(key).or_insert((gateway, listener));
        }
    }
    by_key
}

/// The owner of a host may serve it through another namespace's Gateway, and may let others' routes attach to its own.
pub fn withhold_foreign(view: &View, gateways: &[Gateway<'_>], routes: &mut [Route<'_>]) {
    if routes.iter().all(|route| route.served.is_none()) {
        return;
    }

    let all_claims = claims::of_ingresses(view).into_iter().chain(claims::of_gateways(gateways, routes));
    let (owners, _) = claims::resolve_owners(all_claims.collect());
    let listeners = listeners(gateways);
    let rivals_of = |route: &Route<'_>| -> Vec<_> {
        let attachments = route.served.iter().flat_map(|served| &served.attachments);
        attachments.map(|to| rivals(&owners, route, listeners.get(&listener_of(to)).map(|found| found.0), to)).collect()
    };

    let found: Vec<_> = routes.iter().map(rivals_of).collect();
    for (route, by_attachment) in routes.iter_mut().zip(found) {
        withhold(route, by_attachment);
    }
}

/// The attachment's hosts that belong to a third party, each with its owner.
fn rivals(
    owners: &Owners<'_>,
    route: &Route<'_>,
    gateway: Option<&Gateway<'_>>,
    attachment: &Attachment,
) -> BTreeMap<String, String> {
    let parties = gateway.into_iter().flat_map(|gateway| [gateway.object, gateway.gateway]).chain([route.object]);
    let namespaces: Vec<_> = parties.map(|object| object.identity.key.namespace.as_str()).collect();

    let hosts = attachment.hosts.iter();
    hosts.filter_map(|host| Some((host.clone(), owners.rival(host, &namespaces)?.to_owned()))).collect()
}

fn withhold(route: &mut Route<'_>, by_attachment: Vec<BTreeMap<String, String>>) {
    let Some(served) = &mut route.served else { return };
    for (attachment, foreign) in served.attachments.iter_mut().zip(by_attachment) {
        attachment.hosts.retain(|host| !foreign.contains_key(host));
        route.foreign_hosts.extend(foreign);
    }

    served.attachments.retain(|attachment| !attachment.hosts.is_empty());
    if let Some(host) = route.foreign_hosts.keys().next().filter(|_| served.attachments.is_empty()) {
        route.served = None;
        for (_, accepted) in route.parents.iter_mut().filter(|(_, accepted)| accepted.is_ok()) {
            *accepted = fault("HostTaken", taken_message(host));
        }
    }
}

pub fn taken_message(host: &str) -> String {
    format!(
        "{host} belongs to another namespace, which claimed it first: it is not served unless that namespace's \
         Ingress or Gateway lists this one in {SHARE_WITH}"
    )
}
