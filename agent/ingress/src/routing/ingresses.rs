//! Converts Ingress objects to the proxy's virtual hosts (`Site`), one per host name.
//!
//! Matching follows the Kubernetes documentation, "Ingress" ("Path types", "Multiple matches", "Hostname wildcards").
//! An exact host takes precedence over a single-label wildcard, then over a rule without a host. The longest path wins,
//! then `Exact`. If two Ingresses conflict, the older wins.
//!
//! [`skiff_routing::ownership`] decides which namespace owns a host. A host never uses the rules, default backend or
//! certificate of another namespace's wildcard or hostless Ingress, unless the wildcard's owner shared it.

use crate::routing::annotated::{Annotated, unverified};
use crate::routing::denied::DeniedPath;
use crate::routing::hosts::{self, key, single_label_keys};
use crate::routing::meter::Meter;
use crate::routing::site::{Fallbacks, HostRules, RouteRule, Site};
use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress, IngressBackend, IngressSpec};
use skiff_routing::annotations::{Behavior, Canary, FULL_SPEC, Piece, Settings, Template, literal_path};
use skiff_routing::ownership::{CLAIMED_AT, ClaimTimes, HostClaim, Owners, SHARE_WITH};
use skiff_routing::restrictions::Scope;
use skiff_routing::{Action, Match, Port, Target, WeightedBackend};
use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;

/// ACME HTTP-01 challenge path (RFC 8555, section 8.3).
pub const CHALLENGES: &str = "/.well-known/acme-challenge/";
/// Certificates of one host. The first usable one is served.
const SECRETS_MAX: usize = 8;
/// Canaries of one path.
const CANARIES_MAX: usize = 32;

/// The granted claims to one host, merged.
#[derive(Default)]
struct Host<'i> {
    tenant: &'i str,
    has_tls: bool,
    secrets: Vec<String>,
    paths: Arc<HostRules>,
}

/// An Ingress with its paths grouped by host.
struct Source<'i> {
    ingress: &'i Ingress,
    namespace: &'i str,
    name: &'i str,
    paths: BTreeMap<String, Vec<&'i HTTPIngressPath>>,
    tls: BTreeMap<String, Option<&'i str>>,
    settings: Settings,
    // Annotations can be long, so all rules share what is derived from them.
    behavior: Arc<Behavior>,
    without_rewrite: Arc<Behavior>,
    for_challenges: Arc<Behavior>,
    root_redirect: OnceCell<Arc<RouteRule>>,
    canary: Option<Arc<Canary>>,
}

/// The backends of canary Ingresses by namespace, host and path. A default backend has no path.
type Canaries<'s> = BTreeMap<(&'s str, &'s str, Option<&'s str>), Vec<(&'s Source<'s>, &'s IngressBackend)>>;

/// Restores the backends that servers hide. COMPAT(0.1): those agents would serve them without their annotations. Hosts
/// are never taken from the annotation, because those servers pass on whatever a user wrote there.
fn restore_full_spec(ingress: &Ingress) -> Cow<'_, Ingress> {
    let full_spec = ingress.metadata.annotations.as_ref().and_then(|annotations| annotations.get(FULL_SPEC));
    let Some(full_spec) = full_spec.and_then(|json| skiff_json::from_str::<IngressSpec>(json).ok()) else {
        return Cow::Borrowed(ingress);
    };

    let mut ingress = ingress.clone();
    if let Some(spec) = &mut ingress.spec {
        spec.default_backend = full_spec.default_backend;
        for (rule, full_rule) in spec.rules.iter_mut().flatten().zip(full_spec.rules.into_iter().flatten()) {
            rule.http = full_rule.http;
        }
    }
    Cow::Owned(ingress)
}

fn canaries<'s>(sources: &'s [Source<'_>]) -> Canaries<'s> {
    let mut canaries = Canaries::new();
    for source in sources.iter().filter(|source| source.settings.canary.is_some()) {
        for (host, paths) in &source.paths {
            let backends = paths.iter().map(|path| (Some(path_text(path)), &path.backend));
            for (path, backend) in backends.chain(source.default_backend().map(|backend| (None, backend))) {
                let of_path = canaries.entry((source.namespace, host, path)).or_default();
                let is_repeated = of_path.last().is_some_and(|(last, _)| last.name == source.name);
                if !is_repeated && of_path.len() < CANARIES_MAX {
                    of_path.push((source, backend));
                }
            }
        }
    }
    canaries
}

fn path_text(path: &HTTPIngressPath) -> &str {
    path.path.as_deref().unwrap_or("/")
}

/// Merges the Ingresses into sites, by host key.
pub fn sites<'i>(ingresses: impl IntoIterator<Item = &'i Ingress>) -> BTreeMap<String, Site> {
    let ingresses: Vec<_> =
        ingresses.into_iter().filter(|ingress| ingress.spec.is_some()).map(restore_full_spec).collect();
    let sources: Vec<_> = ingresses.iter().map(|ingress| Source::new(ingress)).collect();
    let canaries = canaries(&sources);

    let mut claims = Vec::new();
    for source in &sources {
        let created = source.ingress.metadata.creation_timestamp.as_ref().map_or(0, |time| time.0.as_second());
        let times = ClaimTimes::new(created, source.annotation(CLAIMED_AT));
        claims.extend(source.paths.keys().map(|host| (times.since(host), source, host.as_str())));
    }
    claims.sort_by_key(|(since, source, _)| (*since, source.namespace, source.name));

    let mut owners = Owners::default();
    let mut hosts = BTreeMap::new();
    let mut aliases = Vec::new();
    for (since, source, host) in claims {
        let share_with = source.annotation(SHARE_WITH).unwrap_or_default();
        let claim = HostClaim { host, namespace: source.namespace, is_gateway: false, share_with };
        if let Ok(tenant) = owners.claim(claim) {
            let new_host = || Host { tenant, paths: HostRules::new(since), ..Host::default() };
            source.add_to(hosts.entry(key(host)).or_insert_with(new_host), host, &canaries);
            aliases.extend(
                source.www_alias(host).filter(|_| tenant == source.namespace).map(|alias| (alias, source, host)),
            );
        }
    }

    for (alias, source, host) in &aliases {
        if owners.owner(alias).is_none_or(|owner| owner == source.namespace) && !hosts.contains_key(alias.as_str()) {
            let location = Template(vec![Piece::Scheme, Piece::Text(format!("://{host}")), Piece::RequestUri]);
            // This is no claim, so it yields to any Gateway that names the host.
            let mut paths = HostRules::new(i64::MAX - 1);
            Arc::make_mut(&mut paths).add(source.redirect(Match::default(), (308, location)));
            let (has_tls, secrets) =
                hosts.get(*host).map(|entry| (entry.has_tls, entry.secrets.clone())).unwrap_or_default();
            hosts.insert(alias, Host { tenant: source.namespace, has_tls, secrets, paths });
        }
    }

    let site = |key: &str, host: &Host<'_>| {
        let mut keys = single_label_keys(key).to_vec();
        keys.dedup();
        let same_tenant = || keys.iter().filter_map(|key| hosts.get(*key)).filter(|other| other.tenant == host.tenant);
        Site {
            protocol: None,
            since: host.paths.since,
            has_tls: same_tenant().any(|other| other.has_tls),
            secrets: same_tenant().flat_map(|other| other.secrets.clone()).collect(),
            hosts: [(key.to_owned(), host.paths.clone())].into(),
            fallbacks: Fallbacks(same_tenant().skip(1).map(|other| other.paths.clone()).collect()),
            ..Site::default()
        }
    };
    hosts.iter().map(|(key, host)| ((*key).to_owned(), site(key, host))).collect()
}

impl<'i> Source<'i> {
    fn new(ingress: &'i Ingress) -> Source<'i> {
        let mut paths: BTreeMap<_, Vec<_>> = hosts::of(ingress).into_iter().map(|host| (host, Vec::new())).collect();
        for rule in ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten()) {
            paths.entry(hosts::of_rule(rule)).or_default().extend(rule.http.iter().flat_map(|http| &http.paths));
        }

        let meta = &ingress.metadata;
        let namespace = meta.namespace.as_deref().unwrap_or_default();
        let settings = Settings::of(namespace, meta.annotations.as_ref());

        let mut for_challenges = Behavior::default();
        for_challenges.access.allowed.clone_from(&settings.behavior.access.allowed);
        for_challenges.access.denied.clone_from(&settings.behavior.access.denied);

        Source {
            ingress,
            namespace,
            name: meta.name.as_deref().unwrap_or_default(),
            paths,
            tls: hosts::with_tls(ingress),
            behavior: Arc::new(settings.behavior.clone()),
            without_rewrite: Arc::new(Behavior { rewrite: None, ..settings.behavior.clone() }),
            for_challenges: Arc::new(for_challenges),
            root_redirect: OnceCell::new(),
            canary: settings.canary.clone().map(Arc::new),
            settings,
        }
    }

    fn annotation(&self, key: &str) -> Option<&'i str> {
        self.ingress.metadata.annotations.as_ref()?.get(key).map(String::as_str)
    }

    fn default_backend(&self) -> Option<&'i IngressBackend> {
        self.ingress.spec.as_ref()?.default_backend.as_ref()
    }

    /// The host with `www.` added or removed, if that should redirect here.
    fn www_alias(&self, host: &str) -> Option<String> {
        let should_redirect = self.settings.redirect_www && !host.is_empty() && !host.starts_with('*');
        should_redirect.then(|| host.strip_prefix("www.").map_or_else(|| format!("www.{host}"), str::to_owned))
    }

    fn action(&self, shares: Vec<WeightedBackend>) -> Arc<Action> {
        let source = format!("Ingress {}/{}", self.namespace, self.name);
        Arc::new(Action { source, shares, terms: self.settings.terms.clone(), ..Action::default() })
    }

    fn redirect(&self, when: Match, to: (u16, Template)) -> Arc<RouteRule> {
        let behavior = Behavior { redirect: Some(to), force_https: self.behavior.force_https, ..Behavior::default() };
        let annotated = Annotated::new(&Arc::new(behavior), Vec::new());
        Arc::new(RouteRule { annotated, ..RouteRule::plain(when, self.action(Vec::new())) })
    }

    fn add_to(&self, merged: &mut Host<'_>, host: &str, canaries: &Canaries<'_>) {
        let is_guest = merged.tenant != self.namespace;
        merged.has_tls |= self.tls.contains_key(host);
        let secret = self.tls.get(host).copied().flatten().map(|name| format!("{}/{name}", self.namespace));
        merged
            .secrets
            .extend(secret.filter(|secret| merged.secrets.len() < SECRETS_MAX && !merged.secrets.contains(secret)));
        if self.settings.canary.is_some() {
            return;
        }

        let paths = Arc::make_mut(&mut merged.paths);
        let own_paths = self.paths.get(host).into_iter().flatten();
        let denial = || {
            Arc::new(RouteRule { action: self.action(Vec::new()), is_denied: true, is_guest, ..RouteRule::default() })
        };
        if let Some(scope) = self.settings.denial.as_ref().map(|denial| denial.scope) {
            let denied_paths = own_paths.map(|path| self.restricted_path(path));
            let denied_paths = denied_paths.chain((scope == Scope::Hosts && !is_guest).then_some(DeniedPath::All));
            paths.restricted.extend(denied_paths.map(|path| (path, denial())));
            if self.default_backend().is_some() && (!is_guest || paths.default.is_none()) {
                paths.default = Some(denial());
            }
            return;
        }

        let shared_host: Arc<str> = host.into();
        let rule = |path: Option<&HTTPIngressPath>, backend| {
            let canaries = canaries.get(&(self.namespace, host, path.map(path_text))).map_or(&[][..], Vec::as_slice);
            let meter = Meter::new(shared_host.clone());
            self.rule(path, backend, canaries).map(|rule| Arc::new(RouteRule { is_guest, meter, ..rule }))
        };
        paths.default = paths.default.take().or_else(|| rule(None, self.default_backend()?));
        if !is_guest && let Some(root) = &self.settings.app_root {
            let when = Match { path: "/".into(), is_exact: true, ..Match::default() };
            paths.add(self.root_redirect.get_or_init(|| self.redirect(when, (302, root.clone()))).clone());
        }

        for path in own_paths {
            match rule(Some(path), &path.backend) {
                Some(rule) => {
                    let is_restricted = rule.is_guarded() && rule.pattern.is_none();
                    paths.restricted.extend(is_restricted.then(|| (self.restricted_path(path), rule.clone())));
                    paths.add(rule);
                }
                // Another rule may lead to the same pods.
                None if !self.behavior.access.is_open() => {
                    paths.restricted.push((self.restricted_path(path), denial()))
                }
                None => {}
            }
        }
    }

    fn restricted_path(&self, path: &HTTPIngressPath) -> DeniedPath {
        match self.settings.pattern(path_text(path), &path.path_type) {
            Some(_) => DeniedPath::of_regex(path_text(path)),
            None => DeniedPath::new(literal_path(path_text(path), &path.path_type), &path.path_type),
        }
    }

    /// The rule for a path, or for the default backend. `None` if the path or the backend cannot be served.
    fn rule(
        &self,
        path: Option<&HTTPIngressPath>,
        backend: &IngressBackend,
        canaries: &[(&Source<'_>, &IngressBackend)],
    ) -> Option<RouteRule> {
        let (path, path_type) = path.map_or(("", ""), |path| (path_text(path), path.path_type.as_str()));
        // cert-manager can add its challenge to the Ingress itself, and the CA must reach that as it is.
        let is_token = |token: &str| token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        let is_challenge = path.strip_prefix(CHALLENGES).is_some_and(is_token);
        let behavior = if is_challenge {
            &self.for_challenges
        } else if self.behavior.rewrite.is_some() && (path.is_empty() || !self.settings.rewrites(path)) {
            &self.without_rewrite
        } else {
            &self.behavior
        };

        let pattern = self.settings.pattern(path, path_type).filter(|_| !is_challenge && !path.is_empty());
        let pattern = pattern.transpose().ok()?;

        let share = |weight, backend| {
            let target = target(self.namespace, backend)?;
            let tls = behavior.backend_tls.then(|| unverified(&target));
            Some(WeightedBackend { weight, target: Some(target), tls, ..WeightedBackend::default() })
        };
        let canaries = canaries.iter().filter(|(canary, _)| self.settings.accepts_canary(&canary.settings));
        let canaries = canaries.filter_map(|(canary, backend)| Some((canary.canary.clone()?, share(0, *backend)?)));
        let (canaries, mut shares): (Vec<_>, Vec<_>) = canaries.unzip();
        shares.insert(0, share(1, backend)?);

        // `ImplementationSpecific` is treated as `Prefix`.
        let literal = if pattern.is_some() { path } else { literal_path(path, path_type) };
        let when = Match { path: literal.into(), is_exact: path_type == "Exact", ..Match::default() };
        let mut rule = RouteRule::plain(when, self.action(shares));
        if pattern.is_some() {
            rule.path = DeniedPath::of_regex(path).literal().into();
        }
        Some(RouteRule { pattern, annotated: Annotated::new(behavior, canaries), ..rule })
    }
}

/// `None` for resource backends, which are not supported.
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
    use crate::routing::routes::{ListenPort, Routes};
    use skiff_json::{Value, json};
    use skiff_routing::ProxyOptions;

    /// An Ingress in namespace `d`, created at `second`. Each rule is `HOST TYPE PATH SERVICE`, with `-` for no host.
    fn ingress(second: u32, rules: &[&str], default: Option<&str>) -> Ingress {
        let backend = |name: &str| json!({"service": {"name": name, "port": {"number": 80}}});
        let rules = rules.iter().map(|rule| {
            let fields: Vec<&str> = rule.split(' ').collect();
            let path = json!({"pathType": fields[1], "path": fields[2], "backend": backend(fields[3])});
            match fields[0] {
                "-" => json!({"http": {"paths": [path]}}),
                host => json!({"host": host, "http": {"paths": [path]}}),
            }
        });
        let mut spec = json!({"rules": rules.collect::<Vec<_>>()});
        if let Some(default) = default {
            spec["defaultBackend"] = backend(default);
        }
        let created_at = format!("2026-01-01T00:00:{second:02}Z");
        let metadata = json!({"name": format!("i{second}"), "namespace": "d", "creationTimestamp": created_at});

        skiff_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
    }

    fn backend_for(routes: &Routes, url: &str) -> String {
        let (host, path) = url.split_at(url.find('/').unwrap());
        let request = http::Request::get(path).body(()).unwrap();
        let found = routes.site(ENTRY, host).and_then(|site| site.find(host, &request).unwrap());
        let service = |choice: &RouteRule| choice.action.shares[0].target.clone().unwrap().service;
        found.map_or("-".into(), |choice| if choice.is_denied { "denied".into() } else { service(choice) })
    }

    const ENTRY: ListenPort = ListenPort { port: 80, transport: skiff_routing::Transport::Plain, has_ingresses: true };

    fn routes_for(ingresses: &[Ingress]) -> Routes {
        Routes::new(ingresses, [])
    }

    /// Extends the "Examples" table in the Kubernetes documentation.
    #[test]
    fn paths_match_by_segment() {
        let check = |kind: &str, path: &str, requested: &str, expected: bool| {
            let routes = routes_for(&[ingress(0, &[&format!("- {kind} {path} s")], None)]);
            assert_eq!(backend_for(&routes, &format!("h{requested}")) == "s", expected, "{kind} {path} {requested}");
        };

        for requested in ["/", "/any", "/any/more/"] {
            check("Prefix", "/", requested, true);
            check("ImplementationSpecific", "/", requested, true);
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
        check("Prefix", "/a/b", "//a//%62", true);
        check("Exact", "/é", "/%C3%A9", true);
        check("Exact", "/a%20b", "/a%20b", true);
        check("Exact", "/a", "/%2561", false);
        check("Prefix", "/Foo", "/foo", false);
    }

    #[test]
    fn longest_path_wins_then_exact() {
        let rules = [
            "- Prefix / root",
            "- Prefix /aaa a",
            "- Prefix /aaa/bbb b",
            "- Exact /aaa exact",
            "- Exact /aaa/bbb/ slash",
        ];
        let routes = routes_for(&[ingress(0, &rules, None)]);

        for (requested, expected) in [
            ("h/", "root"),
            ("h/aaa", "exact"),
            ("h/aaa/", "a"),
            ("h/aaa/ccc", "a"),
            ("h/aaa/bbb", "b"),
            ("h/aaa/bbb/", "slash"),
            ("h/aaa/bbb/ccc", "b"),
            ("h/ccc", "root"),
        ] {
            assert_eq!(backend_for(&routes, requested), expected, "{requested}");
        }
    }

    #[test]
    fn exact_host_precedes_wildcard_and_hostless() {
        let rules = ["foo.example Prefix / one", "*.foo.example Prefix / wild", "www.foo.example Prefix /own www"];
        let own = ingress(0, &[rules[0], rules[1], rules[2]], Some("own"));
        let routes = routes_for(&[own, ingress(1, &[], Some("any")), ingress(2, &["- Exact /health health"], None)]);

        for (requested, expected) in [
            ("foo.example/", "one"),
            ("bar.foo.example/x", "wild"),
            ("baz.bar.foo.example/x", "any"),
            ("www.foo.example/own/x", "www"),
            ("www.foo.example/x", "wild"),
            ("other.example/", "any"),
            ("other.example/health", "health"),
            ("localhost/", "any"),
        ] {
            assert_eq!(backend_for(&routes, requested), expected, "{requested}");
        }

        assert_eq!(backend_for(&routes_for(&[ingress(0, &rules, None)]), "other.example/"), "-");
    }

    #[test]
    fn default_backend_applies_to_own_hosts() {
        let routes = routes_for(&[ingress(0, &["a.example Exact /x x"], Some("own"))]);
        assert_eq!([backend_for(&routes, "a.example/y"), backend_for(&routes, "b.example/y")], ["own", "-"]);
    }

    #[test]
    fn older_ingress_wins_conflict() {
        let older = ingress(1, &["a.example Prefix /x older"], None);
        let newer = ingress(2, &["A.example Prefix /x/ newer"], None);
        assert_eq!(backend_for(&routes_for(&[newer, older]), "a.example/x"), "older");
    }

    fn in_namespace(namespace: &str, mut ingress: Ingress) -> Ingress {
        ingress.metadata.namespace = Some(namespace.into());
        ingress
    }

    #[test]
    fn first_namespace_owns_host() {
        let victim = ingress(1, &["a.example Prefix /api api"], None);
        let hijacking_rules =
            ["a.example Prefix /login t", "a.example Exact /api t", "*.example Prefix / t", "- Prefix / t"];
        let routes = routes_for(&[victim, in_namespace("other", ingress(2, &hijacking_rules, Some("t")))]);

        for (requested, expected) in
            [("a.example/api", "api"), ("a.example/login", "-"), ("b.example/login", "t"), ("c.other/", "t")]
        {
            assert_eq!(backend_for(&routes, requested), expected, "{requested}");
        }
    }

    #[test]
    fn only_host_owner_enables_https_redirect() {
        let tls = |mut ingress: Ingress, tls: Value| {
            ingress.spec.as_mut().unwrap().tls = skiff_json::from_value(tls).unwrap();
            ingress
        };

        let check = |namespace: &str, rules: &[&str], annotation: Value, expected: bool| {
            let plain = ingress(1, &["a.example Prefix / web"], None);
            let routes =
                routes_for(&[plain, in_namespace(namespace, tls(ingress(2, rules, Some("x")), annotation.clone()))]);
            assert_eq!(
                routes.site(ENTRY, "a.example").unwrap().has_tls,
                expected,
                "{namespace} {rules:?} {annotation}"
            );
        };

        let any = json!([{"secretName": "s"}]);
        let named = json!([{"secretName": "s", "hosts": ["a.example"]}]);
        check("other", &[], any.clone(), false);
        check("other", &[], named.clone(), false);
        check("other", &["a.example Prefix /x x"], named.clone(), false);
        check("other", &["*.example Prefix / x"], any, false);
        check("d", &["b.example Prefix / x"], named.clone(), false);
        check("d", &["a.example Prefix /x x"], named, true);
    }

    #[test]
    fn annotations_set_route_options() {
        let check = |annotations: Value, expected: (bool, u64, u64)| {
            let ingress: Ingress = skiff_json::from_value(json!({"metadata": {"annotations": annotations}})).unwrap();
            let terms = Source::new(&ingress).settings.terms;
            assert_eq!(
                (terms.to_https, terms.body_bytes_max, terms.answer_timeout.as_secs()),
                expected,
                "{annotations}"
            );
        };

        check(json!({}), (true, u64::MAX, 60));
        let all = json!({"ingress.skiff.dev/ssl-redirect": "false", "ingress.skiff.dev/body-mib-max": "2", "ingress.skiff.dev/answer-timeout-seconds": "5"});
        let endless = json!({"ingress.skiff.dev/answer-timeout-seconds": u64::MAX.to_string()});
        check(endless, (true, u64::MAX, ProxyOptions::TIMEOUT_MAX.as_secs()));
        check(all, (false, 2 << 20, 5));
        check(
            json!({"ingress.skiff.dev/body-mib-max": "much", "ingress.skiff.dev/answer-timeout-seconds": "0"}),
            (true, u64::MAX, 60),
        );
    }

    fn annotated(key: &str, value: &str, mut ingress: Ingress) -> Ingress {
        ingress.metadata.annotations.get_or_insert_default().insert(key.into(), value.into());
        ingress
    }

    fn with_secret(mut ingress: Ingress) -> Ingress {
        ingress.spec.as_mut().unwrap().tls = skiff_json::from_value(json!([{"secretName": "s"}])).unwrap();
        ingress
    }

    #[test]
    fn another_namespace_gets_neither_host_nor_certificate_without_consent() {
        let check = |first: Ingress, expected: &str, secrets: &[&str]| {
            let routes =
                routes_for(&[with_secret(first), in_namespace("e", ingress(5, &["login.shop Prefix / login"], None))]);
            assert_eq!(backend_for(&routes, "login.shop/"), expected);
            assert_eq!(routes.site(ENTRY, "login.shop").unwrap().secrets, secrets);
        };

        let wildcard = |second| ingress(second, &["*.shop Prefix / shop"], None);
        check(wildcard(1), "shop", &["d/s"]);
        check(annotated(SHARE_WITH, "e", wildcard(1)), "login", &["d/s"]);
        check(annotated(SHARE_WITH, "e", wildcard(9)), "login", &[]);
        check(ingress(1, &[], Some("default")), "login", &[]);

        // An old Ingress that was edited to name the host.
        let edited = annotated(CLAIMED_AT, "login.shop=1767225609", ingress(1, &["login.shop Prefix / late"], None));
        check(edited, "login", &[]);
    }

    #[test]
    fn restricted_route_is_not_reached_through_another_rule() {
        let check = |annotation: &str, rule: &str, denied: &[&str], open: &[&str]| {
            let others = ingress(1, &["h Prefix / web", "h Prefix /admin/public web"], Some("web"));
            let key = format!("nginx.ingress.kubernetes.io/{annotation}");
            let routes = routes_for(&[others, annotated(&key, "x", ingress(2, &[&format!("h {rule} admin")], None))]);
            for (paths, expected) in [(denied, "denied"), (open, "web")] {
                paths
                    .iter()
                    .for_each(|path| assert_eq!(backend_for(&routes, &format!("h{path}")), expected, "{rule} {path}"));
            }
        };

        let spellings = ["/admin", "/admin/x", "//admin", "/%61dmin", "/ADMIN", "/admin;x/y", "/admin%2fx"];
        check("auth-url", "Prefix /admin", &spellings, &["/", "/administrator", "/admin/public/x"]);
        check("auth-url", "Exact /admin", &["/admin", "/admin/"], &["/admin/x"]);
        check("auth-url", "Prefix /", &["/", "/x"], &["/admin/public"]);
        check("auth-url", "ImplementationSpecific /admin", &["/admin.php"], &["/"]);
        check("auth-url", "ImplementationSpecific /admins?(/|$)(.*)", &spellings, &["/"]);
        check("auth-url", "ImplementationSpecific /a|/b", &["/b"], &[]);
        check("server-snippet", "Prefix /admin", &["/", "/admin/public"], &[]);

        let default = annotated("konghq.com/plugins", "x", ingress(1, &[], Some("admin")));
        assert_eq!(backend_for(&routes_for(&[default]), "h/"), "denied");
    }

    #[test]
    fn hosts_do_not_multiply_with_shared_paths() {
        let mut random = skiff_test_support::Random::new(29);

        for _ in 0..3 {
            let hosts = 1000 + random.index(2048);
            let paths = 1000 + random.index(1024);
            let named = (0..hosts).map(|n| format!("h{n}.x Exact /own own"));
            let shared = (0..paths).map(|n| format!("{} Exact /{n} shared", ["-", "*.x"][n % 2]));
            let rules: Vec<_> = named.chain(shared).collect();
            let all = [with_secret(ingress(1, &rules.iter().map(String::as_str).collect::<Vec<_>>(), None))];
            let visited: usize = sites(&all).values().map(|site| site.rules().count()).sum();

            assert_eq!(visited, hosts + paths);
            assert_eq!(
                ["h7.x/own", "h7.x/0", "h7.x/1"].map(|url| backend_for(&routes_for(&all), url)),
                ["own", "shared", "shared"]
            );
        }
    }
}
