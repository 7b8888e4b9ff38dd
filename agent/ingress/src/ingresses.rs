//! Ingresses as sites: one for each host that they name.
//!
//! The rules are those of the Kubernetes documentation, "Ingress" ("Path types", "Multiple matches", "Hostname wildcards"): a host as it is goes before a wildcard, which
//! stands for one label, and that before a rule without a host; the longest path wins, and of equals the exact one. Where two Ingresses claim the same, the older has it.
//!
//! A host belongs to the namespace of the oldest Ingress with a rule for it. What other namespaces say of it is not heard, and what they say of wildcards and of any host
//! is not for it either: who is in one namespace must not get requests that are meant for another.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::networking::v1::{Ingress, IngressBackend};
use skiff_routing::{Action, Match, Port, Share, Target, Terms};

use crate::hosts::{self, key, near_keys, oldest_first};
use crate::site::{Choice, Paths, Site};

/// Annotations of an Ingress begin with this.
const PREFIX: &str = "ingress.skiff.dev/";

/// What the namespace that has a host says of it.
#[derive(Default)]
struct Claim<'i> {
    namespace: &'i str,
    has_tls: bool,
    secrets: Vec<String>,
    paths: Arc<Paths>,
}

/// What these Ingresses say together, by the keys of hosts.
pub fn sites<'i>(ingresses: impl IntoIterator<Item = &'i Ingress>) -> BTreeMap<String, Site> {
    let mut claims = BTreeMap::new();
    oldest_first(ingresses).into_iter().for_each(|ingress| add(&mut claims, ingress));
    let site = |host: &str, claim: &Claim<'_>| {
        let fitting = || near_keys(host).into_iter().filter_map(|key| claims.get_key_value(key));
        let own = || fitting().filter(|(_, other)| other.namespace == claim.namespace);
        Site {
            protocol: None,
            since: claim.paths.since,
            has_tls: own().any(|(_, claim)| claim.has_tls),
            secrets: fitting().flat_map(|(_, claim)| claim.secrets.clone()).collect(),
            hosts: own().map(|(host, claim)| (host.clone(), claim.paths.clone())).collect(),
            ..Site::default()
        }
    };
    claims.iter().map(|(host, claim)| (host.clone(), site(host, claim))).collect()
}

fn add<'i>(claims: &mut BTreeMap<String, Claim<'i>>, ingress: &'i Ingress) {
    let (Some(spec), meta) = (&ingress.spec, &ingress.metadata) else { return };
    let namespace = meta.namespace.as_deref().unwrap_or_default();
    let since = meta.creation_timestamp.as_ref().map_or(0, |at| at.0.as_second());
    let choice = |when: Match, backend: &IngressBackend| {
        let shares = vec![Share { weight: 1, target: Some(target(namespace, backend)?), ..Share::default() }];
        let source = format!("Ingress {namespace}/{}", meta.name.as_deref().unwrap_or_default());
        Some(Choice::new(when, Arc::new(Action { source, shares, terms: terms(ingress), ..Action::default() })))
    };
    let default = spec.default_backend.as_ref().and_then(|backend| choice(Match::default(), backend));
    let with_tls = hosts::with_tls(ingress);
    for host in hosts::of(ingress) {
        let first = || Claim { namespace, paths: Paths::new(since), ..Claim::default() };
        let claim = claims.entry(key(&host).to_owned()).or_insert_with(first);
        if claim.namespace == namespace {
            claim.has_tls |= with_tls.contains_key(&host);
            claim.secrets.extend(with_tls.get(&host).copied().flatten().map(|name| format!("{namespace}/{name}")));
            let paths = Arc::make_mut(&mut claim.paths);
            paths.default = paths.default.take().or(default.clone());
        }
    }
    for rule in spec.rules.iter().flatten() {
        let claim = claims.get_mut(key(&hosts::of_rule(rule))).filter(|claim| claim.namespace == namespace);
        let Some(claim) = claim else { continue };
        for path in rule.http.iter().flat_map(|http| &http.paths) {
            // What is left to the implementation is a prefix too.
            let is_exact = path.path_type == "Exact";
            let when = Match { path: path.path.clone().unwrap_or_else(|| "/".into()), is_exact, ..Match::default() };
            if let Some(choice) = choice(when, &path.backend) {
                Arc::make_mut(&mut claim.paths).add(choice);
            }
        }
    }
}

fn terms(ingress: &Ingress) -> Terms {
    let said = |name: &str| ingress.metadata.annotations.as_ref()?.get(&format!("{PREFIX}{name}"));
    let number = |name: &str| said(name).and_then(|text| text.parse::<u64>().ok()).filter(|number| *number > 0);
    let patience = number("answer-timeout-seconds").map_or(Terms::default().answer_timeout, Duration::from_secs);
    Terms {
        to_https: said("ssl-redirect").is_none_or(|text| text != "false"),
        body_bytes_max: number("body-mib-max").map_or(u64::MAX, |mib| mib.saturating_mul(1 << 20)),
        answer_timeout: patience.min(Terms::TIMEOUT_MAX),
        whole_timeout: None,
    }
}

/// None for a backend that is no Service: nobody serves such.
fn target(namespace: &str, backend: &IngressBackend) -> Option<Target> {
    let service = backend.service.as_ref()?;
    let port = service.port.as_ref()?;
    let number = port.number.and_then(|number| u16::try_from(number).ok()).map(Port::Number);
    let port = number.or_else(|| port.name.clone().map(Port::Name))?;
    Some(Target { namespace: namespace.to_owned(), service: service.name.clone(), port })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routes::{Entry, Routes};
    use serde_json::{Value, json};

    /// An Ingress of the namespace `d`, made at a second; each rule is `HOST TYPE PATH SERVICE`, with `-` for no host.
    fn ingress(second: u32, rules: &[&str], default: Option<&str>) -> Ingress {
        let backend = |name: &str| json!({"service": {"name": name, "port": {"number": 80}}});
        let rules = rules.iter().map(|rule| {
            let words: Vec<&str> = rule.split(' ').collect();
            let path = json!({"pathType": words[1], "path": words[2], "backend": backend(words[3])});
            match words[0] {
                "-" => json!({"http": {"paths": [path]}}),
                host => json!({"host": host, "http": {"paths": [path]}}),
            }
        });
        let mut spec = json!({"rules": rules.collect::<Vec<_>>()});
        if let Some(default) = default {
            spec["defaultBackend"] = backend(default);
        }
        let made = format!("2026-01-01T00:00:{second:02}Z");
        let metadata = json!({"name": format!("i{second}"), "namespace": "d", "creationTimestamp": made});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
    }

    fn goes(routes: &Routes, url: &str) -> String {
        let (host, path) = url.split_at(url.find('/').unwrap());
        let request = http::Request::get(path).body(()).unwrap();
        let found = routes.site(ENTRY, host).and_then(|site| site.find(host, &request));
        found.map_or("-".into(), |choice| choice.action.shares[0].target.clone().unwrap().service)
    }

    const ENTRY: Entry = Entry { port: 80, transport: skiff_routing::Transport::Plain, has_ingresses: true };

    fn served(ingresses: &[Ingress]) -> Routes {
        Routes::new(ingresses, [])
    }

    /// The table of the documentation, "Examples", with more.
    #[test]
    fn paths_match_by_elements() {
        let check = |kind: &str, path: &str, asked: &str, expect: bool| {
            let routes = served(&[ingress(0, &[&format!("- {kind} {path} s")], None)]);
            assert_eq!(goes(&routes, &format!("h{asked}")) == "s", expect, "{kind} {path} {asked}");
        };
        for asked in ["/", "/any", "/any/more/"] {
            check("Prefix", "/", asked, true);
            check("ImplementationSpecific", "/", asked, true);
        }
        check("Exact", "/foo", "/foo", true);
        check("Exact", "/foo", "/bar", false);
        check("Exact", "/foo", "/foo/", false);
        check("Exact", "/foo/", "/foo", false);
        check("Prefix", "/foo", "/foo", true);
        check("Prefix", "/foo", "/foo/", true);
        check("Prefix", "/foo/", "/foo", true);
        check("Prefix", "/foo/", "/foo/", true);
        check("Prefix", "/aaa/bb", "/aaa/bbb", false);
        check("Prefix", "/aaa/bbb", "/aaa/bbb", true);
        check("Prefix", "/aaa/bbb/", "/aaa/bbb", true);
        check("Prefix", "/aaa/bbb", "/aaa/bbb/", true);
        check("Prefix", "/aaa/bbb", "/aaa/bbb/ccc", true);
        check("Prefix", "/aaa/bbb", "/aaa/bbbxyz", false);
        check("Prefix", "/Foo", "/foo", false);
    }

    #[test]
    fn the_longest_path_wins_and_of_equals_the_exact_one() {
        let rules = [
            "- Prefix / root",
            "- Prefix /aaa a",
            "- Prefix /aaa/bbb b",
            "- Exact /aaa exact",
            "- Exact /aaa/bbb/ slash",
        ];
        let routes = served(&[ingress(0, &rules, None)]);
        let check = |asked: &str, expect: &str| assert_eq!(goes(&routes, asked), expect, "{asked}");
        check("h/", "root");
        check("h/aaa", "exact");
        check("h/aaa/", "a");
        check("h/aaa/ccc", "a");
        check("h/aaa/bbb", "b");
        check("h/aaa/bbb/", "slash");
        check("h/aaa/bbb/ccc", "b");
        check("h/ccc", "root");
    }

    #[test]
    fn hosts_go_from_the_exact_to_any() {
        let rules = ["foo.example Prefix / one", "*.foo.example Prefix / wild", "www.foo.example Prefix /own www"];
        let own = ingress(0, &[rules[0], rules[1], rules[2]], Some("own"));
        let routes = served(&[own, ingress(1, &[], Some("any")), ingress(2, &["- Exact /health health"], None)]);
        let check = |asked: &str, expect: &str| assert_eq!(goes(&routes, asked), expect, "{asked}");
        check("foo.example/", "one");
        check("bar.foo.example/x", "wild");
        check("baz.bar.foo.example/x", "any");
        check("www.foo.example/own/x", "www");
        check("www.foo.example/x", "wild");
        check("other.example/", "any");
        check("other.example/health", "health");
        check("localhost/", "any");
        assert_eq!(goes(&served(&[ingress(0, &rules, None)]), "other.example/"), "-");
    }

    #[test]
    fn a_default_is_for_its_own_hosts_and_without_rules_for_all() {
        let routes = served(&[ingress(0, &["a.example Exact /x x"], Some("own"))]);
        assert_eq!([goes(&routes, "a.example/y"), goes(&routes, "b.example/y")], ["own", "-"]);
    }

    #[test]
    fn the_older_ingress_keeps_what_both_claim() {
        let (older, newer) =
            (ingress(1, &["a.example Prefix /x older"], None), ingress(2, &["A.example Prefix /x/ newer"], None));
        assert_eq!(goes(&served(&[newer, older]), "a.example/x"), "older");
    }

    fn of(namespace: &str, mut ingress: Ingress) -> Ingress {
        ingress.metadata.namespace = Some(namespace.into());
        ingress
    }

    #[test]
    fn a_host_belongs_to_the_namespace_that_had_it_first() {
        let victim = ingress(1, &["a.example Prefix /api api"], None);
        let thief = ["a.example Prefix /login t", "a.example Exact /api t", "*.example Prefix / t", "- Prefix / t"];
        let routes = served(&[victim, of("other", ingress(2, &thief, Some("t")))]);
        let check = |asked: &str, expect: &str| assert_eq!(goes(&routes, asked), expect, "{asked}");
        check("a.example/api", "api");
        check("a.example/login", "-");
        check("b.example/login", "t");
        check("c.other/", "t");
    }

    #[test]
    fn only_the_namespace_of_a_host_sends_its_clients_to_https() {
        let tls = |mut ingress: Ingress, tls: Value| {
            ingress.spec.as_mut().unwrap().tls = serde_json::from_value(tls).unwrap();
            ingress
        };
        let check = |namespace: &str, rules: &[&str], said: Value, expect: bool| {
            let plain = ingress(1, &["a.example Prefix / web"], None);
            let routes = served(&[plain, of(namespace, tls(ingress(2, rules, Some("x")), said.clone()))]);
            assert_eq!(routes.site(ENTRY, "a.example").unwrap().has_tls, expect, "{namespace} {rules:?} {said}");
        };
        let (any, named) = (json!([{"secretName": "s"}]), json!([{"secretName": "s", "hosts": ["a.example"]}]));
        check("other", &[], any.clone(), false);
        check("other", &[], named.clone(), false);
        check("other", &["a.example Prefix /x x"], named.clone(), false);
        check("other", &["*.example Prefix / x"], any, false);
        check("d", &["b.example Prefix / x"], named.clone(), false);
        check("d", &["a.example Prefix /x x"], named, true);
    }

    #[test]
    fn annotations_set_the_terms() {
        let check = |annotations: Value, expect: (bool, u64, u64)| {
            let ingress: Ingress = serde_json::from_value(json!({"metadata": {"annotations": annotations}})).unwrap();
            let terms = terms(&ingress);
            assert_eq!((terms.to_https, terms.body_bytes_max, terms.answer_timeout.as_secs()), expect, "{annotations}");
        };
        check(json!({}), (true, u64::MAX, 60));
        let all = json!({"ingress.skiff.dev/ssl-redirect": "false", "ingress.skiff.dev/body-mib-max": "2", "ingress.skiff.dev/answer-timeout-seconds": "5"});
        let endless = json!({"ingress.skiff.dev/answer-timeout-seconds": u64::MAX.to_string()});
        check(endless, (true, u64::MAX, Terms::TIMEOUT_MAX.as_secs()));
        check(all, (false, 2 << 20, 5));
        check(
            json!({"ingress.skiff.dev/body-mib-max": "much", "ingress.skiff.dev/answer-timeout-seconds": "0"}),
            (true, u64::MAX, 60),
        );
    }
}
