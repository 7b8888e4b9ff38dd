//! Which certificates are wanted of an authority of ACME. Nodes answer its challenges for any host, so it is here that a namespace is kept from getting another's.

use super::claims::{self, Claim};
use super::gateway::{self, Gateway};
use super::{ingresses, warning};
use crate::action::EventNote;
use skiff_api::meta::{self, list_at, str_at};
use skiff_routing::{Protocol, covers};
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
    fn add(&mut self, (by, kind): (&Identity, &'static str), host: &str, claims: &[Claim<'_>]) {
        if self.notes.iter().all(|note| note.uid != by.uid) {
            self.notes.push(warning(by, kind, "CertificateFailed", String::new()));
        }
        self.hosts.insert(host.into());
        self.refused = self.refused.take().or_else(|| refusal(host, &by.key.namespace, claims));
    }
}

/// `claims` are in the order of their age.
fn refusal(host: &str, namespace: &str, claims: &[Claim<'_>]) -> Option<String> {
    if host.is_empty() || host.starts_with('*') {
        return Some("HTTP-01 proves single hosts only; name each, without a wildcard".into());
    }
    // The wildcard of an Ingress stands for one label only.
    let has = |claim: &&Claim<'_>| {
        covers(claim.host, host) && (claim.port.is_some() || claim.host.split('.').count() == host.split('.').count())
    };
    let Some(widest) = claims.iter().find(has) else {
        return Some(format!("nothing is served for {host}; add a rule for it"));
    };
    let owners = [widest].into_iter().chain(claims.iter().find(|claim| claim.host == host));
    let other = owners.map(|claim| &claim.by.key.namespace).find(|owner| *owner != namespace)?;
    Some(format!("{host} belongs to the namespace {other}, which named it first"))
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
    claims.retain(|claim| !claim.host.is_empty());
    claims.sort_by_key(|claim| claim.since);
    for (key, ingress) in asking {
        let Some(by) = view.identity_at(&ingresses::resource(), key) else { continue };
        for tls in ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten()) {
            let wish = all.entry(Key::new(&key.namespace, tls.secret_name.clone().unwrap_or_default())).or_default();
            let named: BTreeSet<_> = tls.hosts.iter().flatten().map(String::as_str).collect();
            let hosts = if named.is_empty() { ingresses::hosts(ingress) } else { named };
            hosts.into_iter().for_each(|host| wish.add((by, "Ingress"), host, &claims));
            wish.is_early |= ingresses::given(ingress).is_empty();
        }
        if skiff_api::ingress::secrets(ingress).next().is_none() {
            all.entry(Key::new(&key.namespace, "")).or_default().add((by, "Ingress"), "", &claims);
        }
    }
    let has_http = gateways.iter().flat_map(Gateway::served).any(|one| one.protocol == Protocol::Http);
    let has_http = has_http || view.served_ingresses().next().is_some();
    for gateway in gateways.iter().filter(|one| asks(&one.object.json)) {
        of_gateway(&mut all, gateway, &claims, has_http);
    }
    for (_, wish) in all.iter_mut().filter(|(key, _)| key.name.is_empty()) {
        wish.refused = Some("its tls must name a Secret of the same namespace, which is then made".into());
    }
    all
}

fn of_gateway(all: &mut BTreeMap<Key, Wish>, gateway: &Gateway<'_>, claims: &[Claim<'_>], has_http: bool) {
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
        wish.add((by, gateway.kind()), &served.host, claims);
        wish.is_early |= is_unseen && gateway.served().any(|one| one.protocol == Protocol::Http);
        if !has_http {
            wish.refused = Some("the authority asks on port 80; add a listener for HTTP there".into());
        }
    }
}
