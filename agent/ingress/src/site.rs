//! A site is what one owner serves under a host: a listener of a Gateway, or a host of Ingresses. A request that has come to one never goes on to another.
//!
//! Within it the most exact host goes first, then the exact path, a pattern for the path, the longest prefix, a method, the most headers, the most parameters, and what was added first.
//! Source: Gateway API reference, `HTTPRouteRule.matches`; an Ingress's rules are the case with nothing but paths.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use http::Request;
use percent_encoding::percent_decode_str;
use skiff_routing::{Action, Match, Pair, Pattern, Protocol, Subject};

use crate::denied::{DeniedPath, normalize};
use crate::hosts::keys;

#[derive(Debug, Clone, PartialEq, Default)]
pub struct Site {
    /// None for Ingresses, which are served with TLS and without.
    pub protocol: Option<Protocol>,
    pub since: i64,
    /// Whether its owner wants it served with TLS, whatever became of the certificate.
    pub has_tls: bool,
    /// `NAMESPACE/NAME`, the best first.
    pub secrets: Vec<String>,
    /// These three are as in [`skiff_routing::Listener`].
    pub clients: Option<Vec<String>>,
    pub client_secret: Option<String>,
    pub addresses: Vec<IpAddr>,
    /// By the keys of hosts.
    pub hosts: BTreeMap<String, Arc<Paths>>,
    pub fallbacks: Fallbacks,
}

/// For a host of Ingresses, the same tenant's wildcard and hostless rules.
#[derive(Debug, Clone, Default)]
pub struct Fallbacks(pub Vec<Arc<Paths>>);

/// Each is another site's own `hosts` entry and is compared there. Comparing it for every host would cost hosts times paths.
impl PartialEq for Fallbacks {
    fn eq(&self, other: &Fallbacks) -> bool {
        self.0.iter().map(|paths| paths.since).eq(other.0.iter().map(|paths| paths.since))
    }
}

/// The rules of one host.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Paths {
    /// The second since which somebody names this host.
    pub since: i64,
    exact: BTreeMap<Arc<str>, Vec<Arc<Choice>>>,
    patterned: Vec<Arc<Choice>>,
    below: BTreeMap<Arc<str>, Vec<Arc<Choice>>>,
    /// For what no path of any host fits.
    pub default: Option<Arc<Choice>>,
    pub denied: Vec<(DeniedPath, Arc<Choice>)>,
}

#[derive(Debug, PartialEq)]
pub struct Choice {
    /// Without a slash at the end where all below it is meant.
    pub path: Arc<str>,
    when: Match,
    pub action: Arc<Action>,
    /// The request gets 403.
    pub is_denied: bool,
}

impl Choice {
    pub fn new(when: Match, action: Arc<Action>) -> Arc<Choice> {
        let path = when.path.strip_suffix('/').filter(|_| !when.is_exact).unwrap_or(&when.path).into();
        Arc::new(Choice { path, when, action, is_denied: false })
    }

    pub fn denial(source: String) -> Arc<Choice> {
        let action = Arc::new(Action { source, ..Action::default() });
        Arc::new(Choice { path: "".into(), when: Match::default(), action, is_denied: true })
    }

    fn count(&self, is_meant: impl Fn(&Subject) -> bool) -> usize {
        self.when.patterns.iter().filter(|(subject, _)| is_meant(subject)).count()
    }

    fn rank(&self) -> (bool, bool, usize, usize) {
        let Match { last, method, headers, query, .. } = &self.when;
        (
            self.count(|of| *of == Subject::Service) > 0,
            last.is_some() || method.is_some() || self.count(|of| *of == Subject::Method) > 0,
            headers.len() + self.count(|of| matches!(of, Subject::Header(_))),
            query.len() + self.count(|of| matches!(of, Subject::Query(_))),
        )
    }

    /// Whether all holds but the path by which it was found.
    fn fits<B>(&self, request: &Request<B>) -> bool {
        let Match { last, method, headers, query, patterns, .. } = &self.when;
        let has_header = |one: &Pair| request.headers().get_all(&one.name).iter().any(|value| *value == one.value);
        let has_parameter = |one: &Pair| parameter(request, &one.name).is_some_and(|is| *is == *one.value.as_bytes());
        last.as_deref().is_none_or(|last| request.uri().path().rsplit('/').next() == Some(last))
            && method.as_deref().is_none_or(|method| request.method() == method)
            && headers.iter().all(has_header)
            && query.iter().all(has_parameter)
            && patterns.iter().all(|(subject, pattern)| has_pattern(request, subject, pattern))
    }
}

/// The first of this name, decoded.
fn parameter<'r, B>(request: &'r Request<B>, name: &str) -> Option<Cow<'r, [u8]>> {
    let mut all = request.uri().query()?.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    all.find(|pair| percent_decode_str(pair.0).eq(name.bytes())).map(|pair| percent_decode_str(pair.1).into())
}

fn has_pattern<B>(request: &Request<B>, subject: &Subject, pattern: &Pattern) -> bool {
    let path = request.uri().path();
    let call = || path.strip_prefix('/')?.split_once('/');
    match subject {
        Subject::Path => pattern.fits(path.as_bytes()),
        Subject::Service => call().is_some_and(|(service, _)| pattern.fits(service.as_bytes())),
        Subject::Method => call().is_some_and(|(_, method)| pattern.fits(method.as_bytes())),
        Subject::Header(name) => request.headers().get_all(name).iter().any(|value| pattern.fits(value.as_bytes())),
        Subject::Query(name) => parameter(request, name).is_some_and(|value| pattern.fits(&value)),
    }
}

impl Paths {
    pub fn new(since: i64) -> Arc<Paths> {
        Arc::new(Paths { since, ..Paths::default() })
    }

    pub fn add(&mut self, choice: Arc<Choice>) {
        let is_patterned = choice.count(|of| matches!(of, Subject::Path | Subject::Service | Subject::Method)) > 0;
        let paths = if choice.when.is_exact { &mut self.exact } else { &mut self.below };
        let rivals = if is_patterned { &mut self.patterned } else { paths.entry(choice.path.clone()).or_default() };
        rivals.insert(rivals.partition_point(|rival| rival.rank() >= choice.rank()), choice);
    }

    fn find<B>(&self, request: &Request<B>) -> Option<&Arc<Choice>> {
        let path = request.uri().path();
        let above = std::iter::successors(Some(path), |path| Some(path.rsplit_once('/')?.0));
        let rivals = self.exact.get(path).into_iter().chain([&self.patterned]);
        let rivals = rivals.chain(above.filter_map(|path| self.below.get(path)));
        let found = rivals.flatten().find(|choice| choice.fits(request));
        if self.denied.is_empty() {
            return found;
        }
        let (path, served) = (normalize(path), found.map(|choice| normalize(&choice.path)).unwrap_or_default());
        self.denied.iter().find(|(denied, _)| denied.denies(&path, &served)).map(|(_, denial)| denial).or(found)
    }

    pub fn choices(&self) -> impl Iterator<Item = &Arc<Choice>> {
        self.exact.values().chain([&self.patterned]).chain(self.below.values()).flatten().chain(&self.default)
    }
}

impl Site {
    /// Whether it is served to who comes to this address of the node.
    pub fn is_at(&self, local: IpAddr) -> bool {
        self.addresses.is_empty() || self.addresses.contains(&local.to_canonical())
    }

    pub fn all_secrets(&self) -> impl Iterator<Item = &String> {
        self.secrets.iter().chain(&self.client_secret)
    }

    pub fn actions(&self) -> impl Iterator<Item = &Action> {
        self.hosts.values().flat_map(|paths| paths.choices()).map(|choice| &*choice.action)
    }

    /// `host` is in lower case and without a port.
    pub fn find<B>(&self, host: &str, request: &Request<B>) -> Option<&Arc<Choice>> {
        let mut hosts = keys(host).filter_map(|key| self.hosts.get(key)).chain(&self.fallbacks.0);
        hosts.clone().find_map(|paths| paths.find(request)).or_else(|| hosts.find_map(|paths| paths.default.as_ref()))
    }

    /// For a connection of which no more than the host is known.
    pub fn first(&self, host: &str) -> Option<&Arc<Choice>> {
        keys(host).find_map(|key| self.hosts.get(key)?.choices().next())
    }

    /// Since when a rule names this host, other than as any.
    pub fn names_since(&self, host: &str) -> Option<i64> {
        keys(host).filter(|key| !key.is_empty()).filter_map(|key| Some(self.hosts.get(key)?.since)).min()
    }
}
