//! `/etc/hosts`, `/etc/hostname` and `/etc/resolv.conf` of a pod.

use k8s_openapi::api::core::v1::{Pod, PodSpec};
use skiff_compose_proto::annotations::{NODE_NAMES, POD_NAMES, PROJECT_LABEL};
use skiff_routes::builds::IDLE_IMAGE;
use std::net::IpAddr;

/// The pod's hostname.
pub fn hostname(pod: &Pod, node_name: &str) -> String {
    let spec = pod.spec.as_ref();
    let overridden = spec.and_then(|spec| spec.hostname_override.as_ref()).filter(|name| !name.is_empty());
    if overridden.is_none() && spec.is_some_and(|spec| spec.host_network == Some(true)) {
        return node_name.to_owned();
    }
    let name = overridden.or(spec.and_then(|spec| spec.hostname.as_ref()).filter(|name| !name.is_empty()));
    let name = name.or(pod.metadata.name.as_ref()).map_or("", String::as_str);
    // Hostnames are limited to 63 characters (hostname(7)), but pod names can be longer.
    let name: String = name.chars().take(63).collect();
    name.trim_end_matches(['-', '.']).to_owned()
}

/// The pod's FQDN, if it has a subdomain and no `hostnameOverride`.
fn fqdn(pod: &Pod, hostname: &str, domain: &str) -> Option<String> {
    let spec = pod.spec.as_ref().filter(|spec| spec.hostname_override.is_none())?;
    let subdomain = spec.subdomain.as_deref().filter(|name| !name.is_empty())?;
    Some(format!("{hostname}.{subdomain}.{}.svc.{domain}", pod.metadata.namespace.as_deref().unwrap_or_default()))
}

/// The kernel's hostname length limit (hostname(7)).
const KERNEL_NAME_CHARS_MAX: usize = 64;

/// The kernel hostname, which is the FQDN if `setHostnameAsFQDN` is set.
pub fn kernel_hostname(pod: &Pod, hostname: &str, domain: &str) -> Result<String, String> {
    let should_use_fqdn = pod
        .spec
        .as_ref()
        .is_some_and(|spec| spec.set_hostname_as_fqdn == Some(true) && spec.host_network != Some(true));
    match fqdn(pod, hostname, domain).filter(|_| should_use_fqdn) {
        Some(full_name) if full_name.len() > KERNEL_NAME_CHARS_MAX => Err(format!(
            "Failed to construct FQDN from pod hostname and cluster domain, FQDN {full_name} is too long ({KERNEL_NAME_CHARS_MAX} characters is the max, {} characters requested)",
            full_name.len()
        )),
        Some(full_name) => Ok(full_name),
        None => Ok(hostname.to_owned()),
    }
}

/// Renders `/etc/hosts`. `host_file` is the node's, used for host-network pods.
pub fn hosts(pod: &Pod, hostname: &str, domain: &str, pod_ips: &[String], host_file: &str) -> String {
    let spec = pod.spec.as_ref();
    let mut text = String::from("# Kubernetes-managed hosts file");
    if spec.is_some_and(|spec| spec.host_network == Some(true)) {
        text.push_str(" (host network).\n");
        text.push_str(host_file);
        if !host_file.ends_with('\n') {
            text.push('\n');
        }
    } else {
        text.push_str(".\n");
        for line in [
            "127.0.0.1\tlocalhost",
            "::1\tlocalhost ip6-localhost ip6-loopback",
            "fe00::\tip6-localnet",
            "ff02::1\tip6-allnodes",
            "ff02::2\tip6-allrouters",
        ] {
            text.push_str(line);
            text.push('\n');
        }
        for ip in pod_ips {
            match fqdn(pod, hostname, domain) {
                Some(full_name) => text.push_str(&format!("{ip}\t{full_name}\t{hostname}\n")),
                None => text.push_str(&format!("{ip}\t{}\n", own_names(pod, hostname).join("\t"))),
            }
        }
    }

    for alias in spec.iter().flat_map(|spec| spec.host_aliases.iter().flatten()) {
        text.push_str(&format!(
            "{}\t{}\n",
            alias.ip,
            alias.hostnames.iter().flatten().cloned().collect::<Vec<_>>().join("\t")
        ));
    }
    text
}

/// The lines of `/etc/hosts` for the names that a pod gives its node.
pub fn node_hosts(pod: &Pod, node_ips: &[String]) -> String {
    let lines = node_ips.iter().flat_map(|ip| names_in(pod, NODE_NAMES).map(move |name| format!("{ip}\t{name}\n")));
    lines.collect()
}

fn own_names<'p>(pod: &'p Pod, hostname: &'p str) -> Vec<&'p str> {
    let mut names: Vec<_> = names_in(pod, POD_NAMES).collect();
    if !names.contains(&hostname) {
        names.push(hostname);
    }
    names
}

/// The host names in an annotation, which the API server has not validated.
fn names_in<'p>(pod: &'p Pod, key: &str) -> impl Iterator<Item = &'p str> + use<'p> {
    let list = pod.metadata.annotations.as_ref().and_then(|annotations| annotations.get(key));
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);

    list.map_or("", String::as_str).split(',').filter(move |name| !name.is_empty() && name.bytes().all(is_allowed))
}

/// The contents of a resolv.conf(5).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResolvConf {
    pub nameservers: Vec<String>,
    /// Servers such as `fe80::1%eth0`, which only pods on the host's network can reach.
    pub link_local_servers: Vec<String>,
    pub searches: Vec<String>,
    /// `ndots:5` and the like.
    pub options: Vec<String>,
}

impl ResolvConf {
    /// Parses a resolv.conf. Loopback servers are skipped, because a pod cannot reach the node's loopback.
    pub fn parse(text: &str) -> ResolvConf {
        let mut resolver = ResolvConf::default();
        for line in text.lines() {
            let mut fields = line.split(['#', ';']).next().unwrap_or_default().split_whitespace();
            match fields.next() {
                Some("nameserver") => resolver.add_server(fields.next().unwrap_or_default()),
                Some("search") => {
                    let domains = fields.map(|domain| domain.trim_end_matches('.').to_owned());
                    resolver.searches = domains.filter(|domain| !domain.is_empty()).collect();
                }
                Some("options") => {
                    for option in fields {
                        resolver.set_option(option.to_owned());
                    }
                }
                _ => {}
            }
        }
        resolver
    }

    fn add_server(&mut self, server: &str) {
        match server.split('%').next().unwrap_or_default().parse() {
            Ok(IpAddr::V6(ip)) if ip.is_unicast_link_local() => self.link_local_servers.push(server.to_owned()),
            Ok(ip) if !ip.is_loopback() && !ip.is_unspecified() => self.nameservers.push(ip.to_string()),
            _ => {}
        }
    }

    /// Adds `NAME` or `NAME:VALUE`, in place of an earlier option of that name.
    fn set_option(&mut self, option: String) {
        self.options.retain(|earlier| earlier.split(':').next() != option.split(':').next());
        self.options.push(option);
    }

    /// The node's configuration, from the first file with a server that pods can reach.
    pub fn of_host() -> ResolvConf {
        let files = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];
        let parsed = files
            .iter()
            .filter_map(|file| std::fs::read(file).ok())
            .map(|text| ResolvConf::parse(&String::from_utf8_lossy(&text)));

        let mut last = ResolvConf::default();
        for resolver in parsed {
            if !resolver.nameservers.is_empty() {
                return resolver;
            }
            last = resolver;
        }
        last
    }

    /// The text of the file.
    pub fn text(&self) -> String {
        let mut text = String::new();
        for server in &self.nameservers {
            text.push_str(&format!("nameserver {server}\n"));
        }
        if !self.searches.is_empty() {
            text.push_str(&format!("search {}\n", self.searches.join(" ")));
        }
        if !self.options.is_empty() {
            text.push_str(&format!("options {}\n", self.options.join(" ")));
        }
        text
    }
}

/// The `dnsConfig` option that moves search list expansion to cluster DNS.
const SERVER_SEARCH: &str = "server-search";

/// Whether the pod resolves a name with dots as it stands before it appends a search domain, as under Docker. That
/// applies to Compose services and builds, unless they set `ndots` themselves.
fn prefers_bare_names(pod: &Pod, spec: &PodSpec) -> bool {
    let is_service = pod.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(PROJECT_LABEL));
    let is_build = spec.containers.iter().any(|container| container.image.as_deref() == Some(IDLE_IMAGE));
    (is_service || is_build) && !has_option(spec, "ndots")
}

fn has_option(spec: &PodSpec, name: &str) -> bool {
    let mut options = spec.dns_config.iter().flat_map(|config| config.options.iter().flatten());
    options.any(|option| option.name.as_deref() == Some(name))
}

/// Builds a pod's resolv.conf from its DNS policy and configuration.
pub fn resolver(pod: &Pod, cluster_dns: &[String], domain: &str, host: &ResolvConf) -> ResolvConf {
    let spec = &pod.spec.clone().unwrap_or_default();
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let policy = spec.dns_policy.as_deref().unwrap_or("ClusterFirst");
    let uses_cluster_dns = match policy {
        "ClusterFirst" => spec.host_network != Some(true),
        "ClusterFirstWithHostNet" => true,
        _ => false,
    };

    let mut resolver = if uses_cluster_dns && !cluster_dns.is_empty() {
        let server_search = format!("{namespace}.search.{domain}");
        let mut cluster_searches = if has_option(spec, SERVER_SEARCH) {
            vec![server_search.clone()]
        } else {
            vec![format!("{namespace}.svc.{domain}"), format!("svc.{domain}"), domain.to_owned()]
        };

        // A wildcard in a later domain would capture every outside name, so cluster DNS tries the bare name in
        // between. A lower `ndots` would instead end musl's search for `db.shop`, and send that name to the Internet.
        let mut own_searches = spec.dns_config.iter().flat_map(|config| config.searches.iter().flatten());
        if prefers_bare_names(pod, spec) && (!host.searches.is_empty() || own_searches.next().is_some()) {
            cluster_searches.push(server_search);
        }

        ResolvConf {
            nameservers: cluster_dns.to_vec(),
            searches: cluster_searches.into_iter().chain(host.searches.iter().cloned()).collect(),
            options: vec!["ndots:5".into()],
            ..ResolvConf::default()
        }
    } else if policy == "None" {
        ResolvConf::default()
    } else if spec.host_network == Some(true) && !host.link_local_servers.is_empty() {
        ResolvConf { nameservers: [&host.nameservers[..], &host.link_local_servers].concat(), ..host.clone() }
    } else if host.nameservers.is_empty() {
        // The host has only loopback resolvers, to which cluster DNS forwards.
        ResolvConf { nameservers: cluster_dns.to_vec(), ..host.clone() }
    } else {
        host.clone()
    };

    if let Some(config) = &spec.dns_config {
        resolver.nameservers.extend(config.nameservers.iter().flatten().cloned());
        resolver.searches.extend(config.searches.iter().flatten().cloned());
        for option in config.options.iter().flatten() {
            let Some(name) = option.name.as_ref().filter(|name| *name != SERVER_SEARCH) else { continue };
            resolver.set_option(option.value.as_ref().map_or(name.clone(), |value| format!("{name}:{value}")));
        }
    }

    if resolver.nameservers.is_empty() && policy != "None" {
        // The node has only loopback resolvers. A pod cannot reach them, but cluster DNS forwards to them.
        resolver.nameservers = cluster_dns.to_vec();
    }

    let mut seen = std::collections::BTreeSet::new();
    resolver.nameservers.retain(|server| seen.insert(server.clone()));
    resolver.searches.retain(|domain| seen.insert(domain.clone()));
    resolver
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::{Value, json};

    fn resolver_of(labels: Value, spec: &Value, host: &ResolvConf) -> ResolvConf {
        let pod = json!({"metadata": {"namespace": "n", "labels": labels}, "spec": spec});
        resolver(&skiff_json::from_value(pod).unwrap(), &["10.43.0.10".into()], "cluster.local", host)
    }

    #[test]
    fn resolv_conf_follows_the_dns_policy() {
        let host = ResolvConf::parse("nameserver 127.0.0.53\nnameserver 9.9.9.9\nsearch lan .\noptions edns0\n");
        assert_eq!(host.nameservers, ["9.9.9.9"]);

        for (mut spec, expected) in [
            (
                json!({}),
                "nameserver 10.43.0.10\nsearch n.svc.cluster.local svc.cluster.local cluster.local lan\noptions ndots:5\n",
            ),
            (
                json!({"dnsConfig": {"options": [{"name": "server-search"}]}}),
                "nameserver 10.43.0.10\nsearch n.search.cluster.local lan\noptions ndots:5\n",
            ),
            (json!({"hostNetwork": true}), "nameserver 9.9.9.9\nsearch lan\noptions edns0\n"),
            (json!({"dnsPolicy": "Default"}), "nameserver 9.9.9.9\nsearch lan\noptions edns0\n"),
            (
                json!({"dnsPolicy": "None", "dnsConfig": {"nameservers": ["1.1.1.1"], "searches": ["x"], "options": [{"name": "ndots", "value": "2"}]}}),
                "nameserver 1.1.1.1\nsearch x\noptions ndots:2\n",
            ),
        ] {
            spec["containers"] = json!([]);
            assert_eq!(resolver_of(json!({}), &spec, &host).text(), expected, "{spec}");
        }
    }

    #[test]
    fn services_and_builds_try_a_bare_name_before_other_domains() {
        let service = json!({PROJECT_LABEL: "shop"});
        let build = json!({"containers": [{"name": "build", "image": IDLE_IMAGE}]});

        for (labels, spec, host, expected) in [
            (&service, json!({}), "search lan", "n.search.cluster.local lan"),
            (&json!({}), build, "search lan", "n.search.cluster.local lan"),
            (&service, json!({"dnsConfig": {"searches": ["corp"]}}), "", "n.search.cluster.local corp"),
            (&service, json!({"dnsConfig": {"options": [{"name": "ndots", "value": "3"}]}}), "search lan", "lan"),
            (&service, json!({}), "", ""),
        ] {
            let searches = resolver_of(labels.clone(), &spec, &ResolvConf::parse(host)).searches;
            assert_eq!(searches[3..].join(" "), expected, "{spec}");
        }
    }

    #[test]
    fn a_pod_reaches_the_hosts_loopback_resolver_through_cluster_dns() {
        let host = ResolvConf::parse("nameserver 127.0.0.1\nsearch lan\n");
        let text = resolver_of(json!({}), &json!({"dnsPolicy": "Default"}), &host).text();

        assert_eq!(text, "nameserver 10.43.0.10\nsearch lan\n");
    }

    #[test]
    fn sets_hostname_as_fqdn() {
        for (mut spec, expected) in [
            (json!({"subdomain": "s"}), Ok("p")),
            (json!({"setHostnameAsFQDN": true}), Ok("p")),
            (json!({"setHostnameAsFQDN": true, "subdomain": "s"}), Ok("p.s.n.svc.cluster.local")),
            (json!({"setHostnameAsFQDN": true, "subdomain": "s".repeat(60)}), Err("64 characters is the max")),
            (json!({"setHostnameAsFQDN": true, "subdomain": "s", "hostNetwork": true}), Ok("node")),
        ] {
            spec["containers"] = json!([]);
            let pod: Pod =
                skiff_json::from_value(json!({"metadata": {"name": "p", "namespace": "n"}, "spec": spec})).unwrap();
            let actual = kernel_hostname(&pod, &hostname(&pod, "node"), "cluster.local");

            match expected {
                Ok(name) => assert_eq!(actual.as_deref(), Ok(name)),
                Err(part) => assert!(actual.as_ref().is_err_and(|error| error.contains(part)), "{actual:?}"),
            }
        }
    }

    #[test]
    fn annotations_name_the_pod_and_its_node() {
        let annotations = json!({POD_NAMES: "mail.example.org,mail,a\nb", NODE_NAMES: "host.docker.internal"});
        let pod: Pod = skiff_json::from_value(json!({"metadata": {"annotations": annotations}})).unwrap();

        let text = hosts(&pod, "mail", "cluster.local", &["10.0.0.1".into()], "");
        assert_eq!(text.lines().last(), Some("10.0.0.1\tmail.example.org\tmail"));
        assert_eq!(node_hosts(&pod, &["192.0.2.1".into()]), "192.0.2.1\thost.docker.internal\n");
    }

    #[test]
    fn hostname_and_hosts_file_follow_the_pod_spec() {
        let check = |pod: Value, expected_name: &str, expected_line: &str| {
            let pod: Pod = skiff_json::from_value(pod).unwrap();
            let name = hostname(&pod, "node");
            assert_eq!(name, expected_name);
            let text = hosts(&pod, &name, "cluster.local", &["10.0.0.1".into()], "1.2.3.4 host");
            let host = pod.spec.as_ref().is_some_and(|spec| spec.host_network == Some(true));
            let head = if host {
                "# Kubernetes-managed hosts file (host network)."
            } else {
                "# Kubernetes-managed hosts file."
            };
            assert_eq!(text.lines().next(), Some(head));
            assert!(text.lines().any(|line| line == expected_line), "{text}");
        };

        check(json!({"metadata": {"name": "p"}, "spec": {"containers": []}}), "p", "10.0.0.1\tp");
        check(
            json!({"spec": {"hostnameOverride": "a.example", "hostname": "h", "subdomain": "s"}}),
            "a.example",
            "10.0.0.1\ta.example",
        );
        check(
            json!({"metadata": {"name": "p", "namespace": "n"}, "spec": {"containers": [], "hostname": "h", "subdomain": "s"}}),
            "h",
            "10.0.0.1\th.s.n.svc.cluster.local\th",
        );
        check(
            json!({"metadata": {"name": "p"}, "spec": {"containers": [], "hostNetwork": true, "hostAliases": [{"ip": "5.5.5.5", "hostnames": ["a", "b"]}]}}),
            "node",
            "5.5.5.5\ta\tb",
        );
    }

    #[test]
    fn only_a_pod_on_the_hosts_network_gets_a_link_local_resolver() {
        let host = "nameserver fe80::1%eth0\nsearch lan. # home\noptions ndots:1 edns0\noptions ndots:2";

        for (host_network, server) in [(Some(true), "fe80::1%eth0"), (None, "10.43.0.10")] {
            let spec = json!({"dnsPolicy": "Default", "hostNetwork": host_network});
            let text = resolver_of(json!({}), &spec, &ResolvConf::parse(host)).text();
            assert_eq!(text, format!("nameserver {server}\nsearch lan\noptions edns0 ndots:2\n"));
        }
    }
}
