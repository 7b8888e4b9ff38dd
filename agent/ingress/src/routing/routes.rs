//! The ingress proxy's routing table: selects a virtual host (`Site`) by local address, port and host name.
//!
//! Ingresses and Gateways may share a port. If both match a host, an explicit host beats a catch-all, and then the
//! older wins. A Gateway with its own address shares it with nothing.

use crate::routing::annotated::Annotated;
use crate::routing::hosts::{key, keys, single_label_keys};
use crate::routing::ingresses::{self, CHALLENGES};
use crate::routing::ipv6_relay::Ipv6Relay;
use crate::routing::site::{HostRules, RouteRule, Site};
use k8s_openapi::api::networking::v1::Ingress;
use skiff_routing::{Listener, Part, Route, Socket, Target, Transport};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// A port of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ListenPort {
    pub port: u16,
    pub transport: Transport,
    /// Whether this is an Ingress port.
    pub has_ingresses: bool,
}

/// Sites by host key.
type Sites = BTreeMap<String, Site>;

/// All Ingress and Gateway routes of a node.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Routes {
    ingresses: Sites,
    listeners: BTreeMap<Socket, (Transport, Sites)>,
    /// The routes of each Gateway with its own addresses, and the Gateway of each such address.
    dedicated: BTreeMap<String, Routes>,
    dedicated_addresses: BTreeMap<IpAddr, String>,
    /// The listeners that accept only IPv6, and belong to no Gateway.
    relayed: BTreeSet<Socket>,
    challenges: Vec<String>,
    authorities: BTreeMap<String, Arc<str>>,
    matches_headers: bool,
}

impl Routes {
    /// Merges Ingresses and Gateway parts. Routes created in the same second stay in input order.
    pub fn new<'a>(
        ingresses: impl IntoIterator<Item = &'a Ingress>,
        parts: impl IntoIterator<Item = &'a Part>,
    ) -> Routes {
        let mut merged = Routes { ingresses: ingresses::sites(ingresses), ..Routes::default() };
        let mut routes = Vec::new();
        for part in parts {
            match part {
                Part::Listeners(listeners) => {
                    for listener in listeners {
                        merged.listen(listener);
                    }
                }
                Part::DedicatedListeners { gateway, addresses, listeners } => {
                    merged.dedicated_addresses.extend(addresses.iter().map(|ip| (*ip, gateway.clone())));
                    let dedicated = merged.dedicated.entry(gateway.clone()).or_default();
                    for listener in listeners {
                        dedicated.listen(listener);
                    }
                }
                Part::Route(route) | Part::DedicatedRoute(route) => routes.push(route),
                Part::Challenges(authorizations) => merged.challenges.clone_from(authorizations),
                Part::Authority { name, pem } => {
                    merged.authorities.insert(name.clone(), pem.as_str().into());
                }
            }
        }

        routes.sort_by_key(|route| route.since);
        for route in routes {
            merged.attach(route);
        }

        let matches_headers = merged.sites().flat_map(Site::rules).any(RouteRule::matches_headers);
        Routes { matches_headers, ..merged }
    }

    /// Adds the relays whose ports no Gateway uses.
    pub fn with_relays(mut self, relays: &[Ipv6Relay]) -> Routes {
        let dedicated = self.dedicated_ports();
        for relay in relays {
            if !self.listeners.contains_key(&relay.socket) && !dedicated.contains(&relay.socket) {
                self.relayed.insert(relay.socket);
                self.listen(&relay.listener());
                self.attach(&relay.route());
            }
        }
        self
    }

    fn listen(&mut self, listener: &Listener) {
        let Listener { host, protocol, since, secrets, clients, optional_clients, client_secret, addresses, .. } =
            listener.clone();
        let (_, sites) = self.listeners.entry(listener.socket()).or_insert((protocol.transport(), Sites::new()));
        let site = Site {
            protocol: Some(protocol),
            since,
            secrets,
            clients,
            optional_clients,
            client_secret,
            addresses,
            ..Site::default()
        };
        sites.insert(key(&host).to_owned(), site);
    }

    fn attach(&mut self, route: &Route) {
        // The hosts share the rules, so their requests count for the first.
        let first_host = route.attachments.iter().find_map(|attachment| attachment.hosts.first());
        let first_host: Arc<str> = first_host.map_or("", String::as_str).into();
        let rules = route.rules.iter().flat_map(|rule| {
            let action = Arc::new(rule.action.clone());
            let host = first_host.clone();
            rule.matches.iter().map(move |when| RouteRule::new(when.clone(), action.clone(), host.clone()))
        });
        let rules: Vec<_> = rules.collect();

        for attachment in &route.attachments {
            let socket = Socket { port: attachment.port, is_udp: attachment.is_udp };
            let listeners = match &attachment.dedicated {
                Some(gateway) => self.dedicated.get_mut(gateway).map(|routes| &mut routes.listeners),
                None => Some(&mut self.listeners),
            };
            let Some(listeners) = listeners else { continue };
            let site = listeners.get_mut(&socket).and_then(|(_, sites)| sites.get_mut(key(&attachment.listener_host)));
            let Some(site) = site else { continue };

            for host in &attachment.hosts {
                let since = attachment.claimed_at.get(host).copied().unwrap_or(route.since);
                let paths =
                    Arc::make_mut(site.hosts.entry(key(host).to_owned()).or_insert_with(|| HostRules::new(since)));
                paths.since = paths.since.min(since);
                for rule in &rules {
                    paths.add(rule.clone());
                }
            }
        }
    }

    /// The routes of the Gateway that has this local address to itself.
    pub(crate) fn dedicated(&self, local: IpAddr) -> Option<&Routes> {
        self.dedicated.get(self.dedicated_addresses.get(&local.to_canonical())?)
    }

    /// The sites on a local address.
    pub(crate) fn at(&self, local: IpAddr) -> &Routes {
        self.dedicated(local).unwrap_or(self)
    }

    /// A port as it is on a local address. A Gateway may use another transport on its own address than the node does.
    pub(crate) fn port_at(&self, local: IpAddr, entry: ListenPort) -> ListenPort {
        let socket = entry.transport.socket(entry.port);
        let listeners = self.dedicated(local).and_then(|routes| routes.listeners.get(&socket));
        listeners.map_or(entry, |(transport, _)| ListenPort { transport: *transport, ..entry })
    }

    /// `host` is in lower case and without a port.
    pub(crate) fn site(&self, entry: ListenPort, host: &str) -> Option<&Site> {
        let listeners = self.listeners.get(&entry.transport.socket(entry.port));
        let listeners = listeners.filter(|(transport, _)| *transport == entry.transport);
        let listener = listeners.and_then(|(_, sites)| keys(host).find_map(|key| sites.get_key_value(key)));
        let ingress = single_label_keys(host).into_iter().find_map(|key| self.ingresses.get_key_value(key));
        let candidates = ingress.filter(|_| entry.has_ingresses).into_iter().chain(listener);
        let best = candidates.min_by_key(|(key, site)| {
            let claimed_since = if key.is_empty() { site.claimed_since(host) } else { Some(site.since) };
            (claimed_since.unwrap_or(i64::MAX), !site.hosts.contains_key(""), site.since)
        });
        best.map(|(_, site)| site)
    }

    /// The ACME key authorization for a challenge path.
    pub(crate) fn challenge(&self, path: &str) -> Option<&String> {
        let token = path.strip_prefix(CHALLENGES)?;
        self.challenges.iter().find(|authorization| authorization.split('.').next() == Some(token))
    }

    /// The PEM bundle of a named CA.
    pub(crate) fn ca_bundle(&self, name: &str) -> Option<&Arc<str>> {
        self.authorities.get(name)
    }

    pub(crate) fn listeners(&self) -> impl Iterator<Item = &Site> {
        let all = std::iter::once(self).chain(self.dedicated.values());
        all.flat_map(|routes| routes.listeners.values()).flat_map(|(_, sites)| sites.values())
    }

    pub(crate) fn sites(&self) -> impl Iterator<Item = &Site> {
        self.ingresses.values().chain(self.listeners())
    }

    /// The rules of Ingresses with annotations that act on requests.
    pub(crate) fn annotated(&self) -> impl Iterator<Item = (&RouteRule, &Annotated)> {
        self.ingresses.values().flat_map(Site::rules).filter_map(|rule| Some((rule, &**rule.annotated.as_ref()?)))
    }

    /// The ports of Gateways that have their own addresses.
    pub(crate) fn dedicated_ports(&self) -> BTreeSet<Socket> {
        self.dedicated.values().flat_map(|routes| routes.listeners.keys()).copied().collect()
    }

    /// The ports of the other Gateways.
    pub(crate) fn ports(&self) -> impl Iterator<Item = (u16, Transport)> {
        let of_gateways = self.listeners.iter().filter(|(socket, _)| !self.relayed.contains(socket));
        of_gateways.map(|(socket, (transport, _))| (socket.port, *transport))
    }

    pub(crate) fn relayed_ports(&self) -> &BTreeSet<Socket> {
        &self.relayed
    }

    /// The referenced TLS Secrets, as `NAMESPACE/NAME`.
    pub fn secrets(&self) -> BTreeSet<&String> {
        self.sites().flat_map(Site::all_secrets).collect()
    }

    /// All backends that any route references.
    pub fn targets(&self) -> BTreeSet<&Target> {
        let backends = self.sites().flat_map(Site::rules).flat_map(|rule| rule.action.backends());
        let auth_targets = self.annotated().filter_map(|(_, annotated)| annotated.auth_target.as_ref());
        backends.map(|(target, _)| target).chain(auth_targets).collect()
    }

    /// Whether any rule has a condition on headers.
    pub(crate) fn matches_headers(&self) -> bool {
        self.matches_headers
    }

    pub fn has_ingresses(&self) -> bool {
        !self.ingresses.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;
    use skiff_routing::{Action, Attachment, Match, Pair, Pattern, Protocol, Rule, Subject};

    fn listener(host: &str, since: i64) -> Part {
        Part::Listeners(vec![Listener {
            port: 80,
            host: host.into(),
            protocol: Protocol::Http,
            since,
            ..Listener::default()
        }])
    }

    fn route(name: &str, since: i64, [listener, host]: [&str; 2], condition: Match) -> Part {
        let attachments = vec![Attachment {
            port: 80,
            listener_host: listener.into(),
            hosts: vec![host.into()],
            ..Attachment::default()
        }];
        let action = Action { source: name.into(), ..Action::default() };
        Part::Route(Route { since, attachments, rules: vec![Rule { matches: vec![condition], action }] })
    }

    /// `METHOD HOST PATH HEADER...`, each header with the value 1.
    fn check(routes: &Routes, request_line: &str, expected: &str) {
        let fields: Vec<_> = request_line.split(' ').collect();
        let request = http::Request::builder().method(fields[0]).uri(fields[2]);
        let request = fields[3..].iter().fold(request, |request, name| request.header(*name, "1")).body(()).unwrap();
        let site = routes.site(ListenPort { port: 80, transport: Transport::Plain, has_ingresses: true }, fields[1]);
        let found = site.and_then(|site| site.find(fields[1], &request).unwrap());
        assert_eq!(found.map_or("-", |choice| &choice.action.source), expected, "{request_line}");
    }

    #[test]
    fn most_specific_rule_wins() {
        let prefix = |path: &str| Match { path: path.into(), ..Match::default() };
        let pairs =
            |names: &[&str]| names.iter().map(|name| Pair { name: (*name).into(), value: "1".into() }).collect();
        let parts = [
            route("newer", 2, ["", ""], prefix("/")),
            route("older", 1, ["", ""], prefix("/")),
            route("query", 3, ["", ""], Match { query: pairs(&["q", "r"]), ..prefix("/") }),
            route("header", 3, ["", ""], Match { headers: pairs(&["A"]), ..prefix("/") }),
            route("headers", 3, ["", ""], Match { headers: pairs(&["a", "b"]), ..prefix("/") }),
            route("method", 3, ["", ""], Match { method: Some("PUT".into()), ..prefix("/") }),
            route("last", 3, ["", ""], Match { last: Some("Say".into()), ..prefix("/") }),
            route("prefix", 3, ["", ""], prefix("/p/")),
            route("exact", 3, ["", ""], Match { is_exact: true, ..prefix("/p") }),
            route("wild", 3, ["", "*.w"], Match { headers: pairs(&["a"]), ..prefix("/") }),
            listener("", 0),
            listener("*.own.w", 0),
        ];
        let routes = Routes::new([], &parts);

        check(&routes, "GET h /px b", "older");
        check(&routes, "GET h /?r=%31&q=1", "query");
        check(&routes, "GET h /?r=2&r=1&q=1", "older");
        check(&routes, "GET h /?r=1&q=1 a", "header");
        check(&routes, "GET h / a b", "headers");
        check(&routes, "PUT h / a b", "method");
        check(&routes, "POST h /any.Service/Say a b", "last");
        check(&routes, "PUT h /p/x a b", "prefix");
        check(&routes, "PUT h /p", "exact");
        check(&routes, "GET x.y.w /p a", "wild");
        check(&routes, "GET x.y.w /p", "exact");
        check(&routes, "GET w / a", "header");
        check(&routes, "GET x.own.w / a", "-");
    }

    #[test]
    fn path_regex_ranks_between_exact_and_prefix() {
        let regex_match = |sources: &[(Subject, &str)]| {
            let patterns =
                sources.iter().map(|(subject, text)| (subject.clone(), Pattern::new(text).unwrap())).collect();
            Match { patterns, ..Match::default() }
        };

        let parts = [
            route("any", 1, ["", ""], Match::default()),
            route("prefix", 1, ["", ""], Match { path: "/v1".into(), ..Match::default() }),
            route("path", 2, ["", ""], regex_match(&[(Subject::Path, r"/v\d")])),
            route("exact", 3, ["", ""], Match { path: "/v2".into(), is_exact: true, ..Match::default() }),
            route("header", 3, ["", ""], regex_match(&[(Subject::Header("a".into()), r"\d")])),
            route("query", 3, ["", ""], regex_match(&[(Subject::Query("q".into()), "a b+")])),
            route("method", 3, ["", ""], regex_match(&[(Subject::Method, "^Get.*")])),
            route("call", 4, ["", ""], regex_match(&[(Subject::Service, r"a\..*$"), (Subject::Method, "Get.*")])),
            listener("", 0),
        ];
        let routes = Routes::new([], &parts);
        check(&routes, "GET h /v1?x", "path");
        check(&routes, "GET h /v1/x a", "prefix");
        check(&routes, "GET h /v2", "exact");
        check(&routes, "GET h /v33", "any");
        check(&routes, "GET h /?q=a%20bb a", "header");
        check(&routes, "GET h /?q=a%20bb", "query");
        check(&routes, "GET h /?q=c&q=a%20b", "any");
        check(&routes, "POST h /a.S/GetOne", "call");
        check(&routes, "POST h /b.S/GetOne", "method");
        check(&routes, "POST h /a.S/Put", "any");
    }

    #[test]
    fn costly_conditions_of_any_kind_exceed_the_budget_of_a_proxy_thread() {
        let long = "a".repeat(4000);
        let request = http::Request::get(format!("/{long}/{long}?q={long}")).header("h", &long).body(()).unwrap();
        let subjects =
            [Subject::Path, Subject::Service, Subject::Method, Subject::Header("h".into()), Subject::Query("q".into())];
        let patterned = subjects
            .map(|subject| Match { patterns: vec![(subject, Pattern::new(".*a.{20}b").unwrap())], ..Match::default() });
        let literal = Match { query: vec![Pair::default(); 16], ..Match::default() };

        for condition in patterned.into_iter().chain([literal]) {
            let routes = Routes::new([], &[listener("", 0), route("costly", 1, ["", ""], condition.clone())]);
            assert!(routes.listeners().next().unwrap().find("h", &request).is_err(), "{condition:?}");
            check(&routes, "GET h /a/b?q=a h", "-");
        }
    }

    #[test]
    fn older_of_ingress_and_gateway_owns_host() {
        for (host, gateway, attached, expected) in [
            ("a.x", ("a.x", 9), ("a.x", 1), "Ingress /"),
            ("a.x", ("*.x", 1), ("*.x", 9), "G"),
            ("a.x", ("", 1), ("", 1), "Ingress /"),
            ("a.x", ("", 1), ("a.x", 9), "Ingress /"),
            ("a.x", ("", 1), ("a.x", 2), "G"),
            ("", ("", 9), ("a.x", 9), "G"),
            ("", ("", 1), ("b.x", 1), "Ingress /"),
        ] {
            let backend = json!({"service": {"name": "s", "port": {"number": 80}}});
            let ingress = json!({"metadata": {"creationTimestamp": "1970-01-01T00:00:05Z"},
                "spec": {"rules": [{"host": host}], "defaultBackend": backend}});
            let parts =
                [listener(gateway.0, gateway.1), route("G", attached.1, [gateway.0, attached.0], Match::default())];

            check(&Routes::new([&skiff_json::from_value(ingress).unwrap()], &parts), "GET a.x /", expected);
        }
    }

    #[test]
    fn editing_an_old_route_does_not_take_the_host_of_an_ingress() {
        let backend = json!({"service": {"name": "s", "port": {"number": 80}}});
        let ingress = json!({"metadata": {"creationTimestamp": "1970-01-01T00:00:05Z"},
            "spec": {"rules": [{"host": "a.x"}], "defaultBackend": backend}});
        let Part::Route(mut edited) = route("G", 1, ["", "a.x"], Match::default()) else { unreachable!() };

        edited.attachments[0].claimed_at.insert("a.x".into(), 9);
        let routes = Routes::new([&skiff_json::from_value(ingress).unwrap()], &[listener("", 1), Part::Route(edited)]);
        check(&routes, "GET a.x /", "Ingress /");
    }
}
