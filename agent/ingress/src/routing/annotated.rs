//! What annotations add to an Ingress rule, and how they choose a backend and a pod for a request.
//!
//! Affinity needs no state: the cookie is a hash of the pod's address, so every node reads it the same way.

use crate::routing::budget::{Budget, Matcher, Overloaded};
use http::header::{COOKIE, HeaderMap, HeaderValue};
use skiff_routing::annotations::{Affinity, AuthUrl, Behavior, Canary, cookie_attribute};
use skiff_routing::{AltName, Authorities, BackendTls, Port, Target};
use std::net::SocketAddr;
use std::sync::Arc;

#[derive(Debug, PartialEq)]
pub struct Annotated {
    pub behavior: Arc<Behavior>,
    /// The conditions for the action's backends after the first.
    pub canaries: Vec<Arc<Canary>>,
    /// From `auth-url`: the Service that it names, and the TLS settings.
    pub auth_target: Option<Target>,
    pub auth_tls: Option<BackendTls>,
}

/// TLS to a Service without verification, because no annotation names a CA.
pub fn unverified(target: &Target) -> BackendTls {
    let hostname = format!("{}.{}.svc", target.service, target.namespace);
    BackendTls { hostname, names: Vec::new(), authorities: Authorities::Any }
}

impl Annotated {
    /// `None` if requests need no extra work.
    pub fn new(behavior: &Arc<Behavior>, canaries: Vec<Arc<Canary>>) -> Option<Box<Annotated>> {
        if **behavior == Behavior::default() && canaries.is_empty() {
            return None;
        }

        let url = behavior.access.external.as_ref().map(|external| &external.url);
        let target = |url: &AuthUrl| {
            let (namespace, service) = url.service()?;
            Some(Target { namespace: namespace.into(), service: service.into(), port: Port::Number(url.port) })
        };
        let auth_target = url.and_then(target);
        let auth_tls = url.filter(|url| url.is_tls).and_then(|url| url.host.as_ref()).map(|host| {
            let hostname = host.trim_matches(['[', ']']).to_owned();
            let names = vec![AltName::Host(hostname.clone())];
            auth_target.as_ref().map_or(BackendTls { hostname, names, authorities: Authorities::System }, unverified)
        });

        Some(Box::new(Annotated { behavior: behavior.clone(), canaries, auth_target, auth_tls }))
    }

    /// The index of the first canary with ready pods whose `canary-by-header-pattern` matches.
    pub async fn canary_by_pattern(
        &self,
        headers: &HeaderMap,
        is_ready: impl Fn(usize) -> bool,
        namespace: &str,
        matcher: &Matcher,
    ) -> Result<Option<usize>, Overloaded> {
        if self.canaries.is_empty() {
            return Ok(None);
        }

        let mut searches = Vec::new();
        for (index, canary) in (1..).zip(&self.canaries) {
            if let Canary { header: Some(name), header_value: None, header_pattern: Some(pattern), .. } = &**canary
                && let Some(value) = headers.get(name)
                && is_ready(index)
            {
                searches.push((index, pattern.clone(), value.clone()));
            }
        }

        let search = move |budget: &mut Budget| {
            for (index, pattern, value) in &searches {
                if budget.is_match(pattern, value.as_bytes())? {
                    return Ok(Some(*index));
                }
            }
            Ok(None)
        };
        matcher.run(namespace, search).await
    }

    /// The index of the action's backend for a request. `endpoints` lists the ready pods of each.
    pub fn backend<'t>(
        &self,
        headers: &HeaderMap,
        by_pattern: Option<usize>,
        endpoints: impl Fn(usize) -> &'t [SocketAddr],
    ) -> usize {
        let affinity =
            self.behavior.affinity.as_ref().filter(|affinity| affinity.covers_canaries && !self.canaries.is_empty());
        let has_session = |index: &usize| {
            affinity.is_some_and(|affinity| session_pod(affinity, headers, endpoints(*index)).is_some())
        };
        let is_chosen = |index: &usize| {
            let canary = &self.canaries[index - 1];
            let by_weight = || rand::random_range(0..canary.weight_total) < canary.weight;
            !endpoints(*index).is_empty()
                && is_canary_requested(canary, headers, by_pattern == Some(*index)).unwrap_or_else(by_weight)
        };

        let count = self.canaries.len();
        (0..=count).find(has_session).or_else(|| (1..=count).find(is_chosen)).unwrap_or(0)
    }
}

pub fn cookie<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h [u8]> {
    let mut cookies = headers.get_all(COOKIE).into_iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    cookies.find_map(|pair| pair.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"="))
}

/// Whether a request selects or rejects a canary by a header, or else by a cookie.
fn is_canary_requested(canary: &Canary, headers: &HeaderMap, has_pattern: bool) -> Option<bool> {
    let parse_keyword = |value: &[u8]| match value {
        b"always" => Some(true),
        b"never" => Some(false),
        _ => None,
    };
    let header = canary.header.as_ref().and_then(|name| headers.get(name)).map(HeaderValue::as_bytes);
    let by_header = header.and_then(|value| match (&canary.header_value, &canary.header_pattern) {
        (Some(expected), _) => (expected.as_bytes() == value).then_some(true),
        (None, Some(_)) => has_pattern.then_some(true),
        (None, None) => parse_keyword(value),
    });
    by_header.or_else(|| parse_keyword(cookie(headers, canary.cookie.as_ref()?)?))
}

fn fnv1a(start: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(start, |sum, byte| (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

fn hash_key(key: &[u8]) -> u64 {
    fnv1a(0xcbf2_9ce4_8422_2325, key)
}

/// Continues the hash of a key, with a final mix. All nodes and releases must compute the same value.
fn hash(key: u64, pod: &SocketAddr) -> u64 {
    let address = match pod {
        SocketAddr::V4(pod) => pod.ip().to_ipv6_mapped(),
        SocketAddr::V6(pod) => *pod.ip(),
    };
    let sum = fnv1a(fnv1a(key, &address.octets()), &pod.port().to_be_bytes());
    (sum ^ (sum >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// Rendezvous hashing: a key moves only when its pod leaves or a new pod takes it.
pub fn hashed_pod(key: &[u8], pods: &[SocketAddr]) -> Option<SocketAddr> {
    let key = hash_key(key);
    pods.iter().copied().max_by_key(|pod| hash(key, pod))
}

/// The pod that the request's cookie names.
pub fn session_pod(affinity: &Affinity, headers: &HeaderMap, pods: &[SocketAddr]) -> Option<SocketAddr> {
    let session_hash = u64::from_str_radix(str::from_utf8(cookie(headers, &affinity.cookie)?).ok()?, 16).ok()?;
    let key = hash_key(affinity.cookie.as_bytes());
    pods.iter().copied().find(|pod| hash(key, pod) == session_hash)
}

/// The whole segments that a rule's path begins with, before any regular expression.
fn cookie_path(path: &str) -> &str {
    let (literal, rest) = path.split_at(path.find(|character| "([{.*+?|$\\".contains(character)).unwrap_or(path.len()));
    let ends_at_segment = rest.is_empty() || rest.starts_with("(/");
    if ends_at_segment { literal.trim_end_matches('/') } else { literal.rsplit_once('/').unwrap_or_default().0 }
}

/// The `Set-Cookie` value that leads to a pod. `path` is that of the rule.
pub fn session_cookie(affinity: &Affinity, pod: &SocketAddr, path: &str, is_https: bool) -> Option<HeaderValue> {
    let Affinity { cookie: name, attributes, .. } = affinity;
    let path =
        affinity.path.clone().or_else(|| cookie_attribute(cookie_path(path)).ok().filter(|path| !path.is_empty()));
    let path = path.as_deref().unwrap_or("/");
    let secure = if is_https || affinity.is_secure { "; Secure" } else { "" };
    format!("{name}={:016x}; Path={path}{attributes}{secure}; HttpOnly", hash(hash_key(name.as_bytes()), pod))
        .try_into()
        .ok()
}
