//! A site is what one owner serves under a host: a listener of a Gateway, or a host of Ingresses. A request that has come to one never goes on to another.
//!
//! Within it the most exact host goes first, then the exact path, the longest prefix, a method, the most headers, the most parameters, and what was added first.
//! Source: Gateway API reference, `HTTPRouteRule.matches`; an Ingress's rules are the case with nothing but paths.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::Request;
use percent_encoding::percent_decode_str;
use skiff_routing::{Action, Match, Pair, Protocol};

use crate::hosts::keys;

#[derive(Debug, Clone, PartialEq)]
pub struct Site {
    /// None for Ingresses, which are served with TLS and without.
    pub protocol: Option<Protocol>,
    pub since: i64,
    /// Whether its owner wants it served with TLS, whatever became of the certificate.
    pub has_tls: bool,
    /// `NAMESPACE/NAME`, the best first.
    pub secrets: Vec<String>,
    /// By the keys of hosts.
    pub hosts: BTreeMap<String, Arc<Paths>>,
}

/// The rules of one host.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Paths {
    /// The second since which somebody names this host.
    pub since: i64,
    exact: BTreeMap<Arc<str>, Vec<Arc<Choice>>>,
    below: BTreeMap<Arc<str>, Vec<Arc<Choice>>>,
    /// For what no path of any host fits.
    pub default: Option<Arc<Choice>>,
}

#[derive(Debug, PartialEq)]
pub struct Choice {
    /// Without a slash at the end where all below it is meant.
    pub path: Arc<str>,
    when: Match,
    pub action: Arc<Action>,
}

impl Choice {
    pub fn new(when: Match, action: Arc<Action>) -> Arc<Choice> {
        let path = when.path.strip_suffix('/').filter(|_| !when.is_exact).unwrap_or(&when.path).into();
        Arc::new(Choice { path, when, action })
    }

    fn rank(&self) -> (bool, usize, usize) {
        (self.when.last.is_some() || self.when.method.is_some(), self.when.headers.len(), self.when.query.len())
    }

    /// Whether all beside the path holds.
    fn fits<B>(&self, request: &Request<B>) -> bool {
        let Match { last, method, headers, query, .. } = &self.when;
        let has_header = |one: &Pair| request.headers().get_all(&one.name).iter().any(|value| *value == one.value);
        let says = |written: &str, word: &str| percent_decode_str(written).eq(word.bytes());
        let has_parameter = |one: &Pair| {
            let all = request.uri().query().unwrap_or_default().split('&');
            let first = all.map(|pair| pair.split_once('=').unwrap_or((pair, ""))).find(|pair| says(pair.0, &one.name));
            first.is_some_and(|pair| says(pair.1, &one.value))
        };
        last.as_deref().is_none_or(|last| request.uri().path().rsplit('/').next() == Some(last))
            && method.as_deref().is_none_or(|method| request.method() == method)
            && headers.iter().all(has_header)
            && query.iter().all(has_parameter)
    }
}

impl Paths {
    pub fn new(since: i64) -> Arc<Paths> {
        Arc::new(Paths { since, ..Paths::default() })
    }

    pub fn add(&mut self, choice: Arc<Choice>) {
        let paths = if choice.when.is_exact { &mut self.exact } else { &mut self.below };
        let rivals = paths.entry(choice.path.clone()).or_default();
        rivals.insert(rivals.partition_point(|rival| rival.rank() >= choice.rank()), choice);
    }

    fn find<B>(&self, request: &Request<B>) -> Option<&Arc<Choice>> {
        let path = request.uri().path();
        let above = std::iter::successors(Some(path), |path| Some(path.rsplit_once('/')?.0));
        let rivals = self.exact.get(path).into_iter().chain(above.filter_map(|path| self.below.get(path)));
        rivals.flatten().find(|choice| choice.fits(request))
    }

    pub fn choices(&self) -> impl Iterator<Item = &Arc<Choice>> {
        self.exact.values().chain(self.below.values()).flatten().chain(&self.default)
    }
}

impl Site {
    /// `host` is in lower case and without a port.
    pub fn find<B>(&self, host: &str, request: &Request<B>) -> Option<&Arc<Choice>> {
        let mut hosts = keys(host).filter_map(|key| self.hosts.get(key));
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
