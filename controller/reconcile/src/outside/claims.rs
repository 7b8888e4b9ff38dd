//! Who names which host, and since when: Ingresses and Gateways may name the same, and a certificate is for one namespace only.

use super::gateway::{Gateway, Route};
use super::ingresses;
use skiff_view::{Identity, View};

pub struct Claim<'a> {
    /// Empty: any.
    pub host: &'a str,
    pub since: i64,
    pub kind: &'static str,
    pub by: &'a Identity,
    /// None: those of Ingresses.
    pub port: Option<u16>,
}

pub fn of_ingresses(view: &View) -> Vec<Claim<'_>> {
    let mut all = Vec::new();
    for (key, ingress) in view.served_ingresses() {
        let Some(by) = view.identity_at(&ingresses::resource(), key) else { continue };
        let since = ingress.metadata.creation_timestamp.as_ref().map_or(0, |at| at.0.as_second());
        let hosts = ingresses::hosts(ingress).into_iter();
        all.extend(hosts.map(|host| Claim { host, since, kind: "Ingress", by, port: None }));
    }
    all
}

/// A listener for any host names those of its routes.
pub fn of_gateways<'a>(gateways: &'a [Gateway<'_>], routes: &'a [Route<'_>]) -> Vec<Claim<'a>> {
    let mut all = Vec::new();
    for (gateway, listener) in gateways.iter().flat_map(|one| one.served().map(move |listener| (one, listener))) {
        if listener.socket().is_udp {
            continue;
        }
        let (by, port) = (&*gateway.object.identity, listener.port);
        let claim = |host: &'a String, since| Claim { host, since, kind: gateway.kind(), by, port: Some(port) };
        if !listener.host.is_empty() {
            all.push(claim(&listener.host, listener.since));
            continue;
        }
        for route in routes.iter().filter_map(|route| route.served.as_ref()) {
            let here =
                route.attachments.iter().filter(|at| at.port == port && !at.is_udp && at.listener_host.is_empty());
            all.extend(
                here.flat_map(|at| &at.hosts)
                    .map(|host| claim(host, if host.is_empty() { listener.since } else { route.since })),
            );
        }
    }
    all
}
