//! Which certificates are wanted of an authority of ACME. Nodes answer its challenges for any host, so it is here that a namespace is kept from getting another's.

use super::gateway::{self, Gateway};
use super::{claims, ingresses};
use crate::action::EventNote;
use skiff_api::meta::{self, list_at, str_at};
use skiff_routing::Protocol;
use skiff_routing::ownership::Owners;
use skiff_view::{Identity, Key, View};
use std::collections::{BTreeMap, BTreeSet};

/// `"true"` on an Ingress, a Gateway or a ListenerSet asks for its Secrets to be filled, and on a Secret allows it.
pub const ANNOTATION: &str = "ingress.skiff.dev/acme";

/// The Secret whose key authorizations nodes give to who asks.
pub fn challenges() -> Key {
    Key::new("kube-system", "skiff-acme-challenges")
}

/// What one Secret is to hold.
#[derive(Debug, Default)]
pub struct Wish {
    pub hosts: BTreeSet<String>,
    /// For each who wishes it a warning, still without its words.
    pub notes: Vec<EventNote>,
    pub refused: Option<String>,
    /// No node says yet that it serves them.
    pub is_early: bool,
}

impl Wish {
    fn add(&mut self, (by, kind): (&Identity, &'static str), host: &str, owners: &Owners<'_>) {
        if self.notes.iter().all(|note| note.uid != by.uid) {
            self.notes.push(EventNote::warning(by, kind, "CertificateFailed", String::new()));
        }
        self.hosts.insert(host.into());
        self.refused = self.refused.take().or_else(|| refusal(host, &by.key.namespace, owners));
    }
}

fn refusal(host: &str, namespace: &str, owners: &Owners<'_>) -> Option<String> {
    if host.is_empty() || host.starts_with('*') {
        return Some("HTTP-01 proves single hosts only; name each, without a wildcard".into());
    }
    match owners.owner(host) {
        None => Some(format!("nothing is served for {host}; add a rule for it")),
        Some(owner) if owner != namespace => {
            Some(format!("{host} belongs to the namespace {owner}, which named it first"))
        }
        Some(_) => None,
    }
}

/// By Secret.
pub fn wishes(view: &View) -> BTreeMap<Key, Wish> {
    let mut all = BTreeMap::<Key, Wish>::new();
    let asking = view.served_ingresses().filter(|(_, one)| {
        one.metadata.annotations.as_ref().and_then(|notes| notes.get(ANNOTATION)).is_some_and(|said| said == "true")
    });
    let (asking, asks) = (asking.collect::<Vec<_>>(), |object| meta::annotation(object, ANNOTATION) == Some("true"));
    if asking.is_empty() && !view.gateways.values().chain(view.listener_sets.values()).any(|one| asks(&one.json)) {
        return all;
    }
    let (gateways, routes) = gateway::judge(view);
    let mut claims = claims::of_ingresses(view);
    claims.extend(claims::of_gateways(&gateways, &routes));
    let (owners, _) = claims::settle(claims);
    for (key, ingress) in asking {
        let Some(by) = view.identity_at(&claims::ingresses(), key) else { continue };
        // Only the first entry without hosts is served.
        let mut all_hosts = Some(claims::hosts(ingress));
        for tls in ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten()) {
            let named: BTreeSet<_> = tls.hosts.iter().flatten().map(String::as_str).collect();
            let Some(hosts) = Some(named).filter(|named| !named.is_empty()).or_else(|| all_hosts.take()) else {
                continue;
            };
            let wish = all.entry(Key::new(&key.namespace, tls.secret_name.clone().unwrap_or_default())).or_default();
            hosts.into_iter().for_each(|host| wish.add((by, "Ingress"), host, &owners));
            wish.is_early |= ingresses::given(ingress).is_empty();
        }
        if skiff_api::ingress::secrets(ingress).next().is_none() {
            all.entry(Key::new(&key.namespace, "")).or_default().add((by, "Ingress"), "", &owners);
        }
    }
    let has_http = gateways.iter().flat_map(Gateway::served).any(|one| one.protocol == Protocol::Http);
    let has_http = has_http || view.served_ingresses().next().is_some();
    for gateway in gateways.iter().filter(|one| asks(&one.object.json)) {
        of_gateway(&mut all, gateway, &owners, has_http);
    }
    for (_, wish) in all.iter_mut().filter(|(key, _)| key.name.is_empty()) {
        wish.refused = Some("its tls must name a Secret of the same namespace, which is then made".into());
    }
    all
}

fn of_gateway(all: &mut BTreeMap<Key, Wish>, gateway: &Gateway<'_>, owners: &Owners<'_>, has_http: bool) {
    let (by, own) = (&*gateway.object.identity, gateway.object.identity.key.namespace.as_str());
    let is_unseen = list_at(&gateway.gateway.json, &["status", "addresses"]).is_empty();
    for listener in &gateway.listeners {
        let Some(served) = listener.served.as_ref().ok().filter(|one| one.protocol.ends_tls()) else {
            continue;
        };
        // A ReferenceGrant allows reading, not writing.
        let secret = &listener.spec["tls"]["certificateRefs"][0];
        let name = if secret["namespace"].as_str().unwrap_or(own) == own { str_at(secret, &["name"]) } else { "" };
        let wish = all.entry(Key::new(own, name)).or_default();
        wish.add((by, gateway.kind()), &served.host, owners);
        wish.is_early |= is_unseen && gateway.served().any(|one| one.protocol == Protocol::Http);
        if !has_http {
            wish.refused = Some("the authority asks on port 80; add a listener for HTTP there".into());
        }
    }
}
