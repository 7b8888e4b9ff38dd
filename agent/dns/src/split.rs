//! Reads the host's split DNS: the domains that systemd-resolved sends to the resolvers of one link, such as a VPN.
//!
//! No resolv.conf has that mapping. Forwarding everything to the stub would follow it, but would also give pods the
//! host's `/etc/hosts`, and the stub does not listen in the namespace of a node of `skiff up`. systemd does not promise
//! the format of its state files, so whatever cannot be parsed is left out.

use crate::resolver::Upstream;
use crate::upstream;
use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, SocketAddr};

/// Each has a file for each link. The settings of systemd-resolved replace those of systemd-networkd.
const STATE_DIRS: [&str; 2] = ["/run/systemd/netif/links", "/run/systemd/resolve/netif"];

/// The resolvers for single domains, except `own_ip`. `default` is the first resolver for all other names.
pub fn split_upstreams(default: Option<SocketAddr>, own_ip: IpAddr) -> Vec<Upstream> {
    if !upstream::host_uses_stub() {
        return Vec::new();
    }

    let mut links = BTreeMap::new();
    for file in STATE_DIRS.into_iter().flat_map(fs::read_dir).flatten().flatten() {
        let upstreams = of_link(&fs::read_to_string(file.path()).unwrap_or_default(), own_ip);
        if !upstreams.is_empty() {
            links.insert(file.file_name(), upstreams);
        }
    }
    combine(links.into_values().collect(), default)
}

/// Returns nothing if the default resolver serves every domain. It stays the first for a domain of several links.
fn combine(mut links: Vec<Vec<Upstream>>, default: Option<SocketAddr>) -> Vec<Upstream> {
    let is_separate = |link: &Vec<Upstream>| link.iter().all(|upstream| Some(upstream.address()) != default);
    if !links.iter().any(is_separate) {
        return Vec::new();
    }

    links.sort_by_key(is_separate);
    links.concat()
}

fn of_link(state: &str, own_ip: IpAddr) -> Vec<Upstream> {
    if values(state, &["OPER_STATE"]).iter().any(|value| matches!(*value, "off" | "no-carrier" | "dormant")) {
        return Vec::new();
    }

    let mut upstreams = Vec::new();
    for domain in values(state, &["DOMAINS", "ROUTE_DOMAINS"]) {
        for server in values(state, &["SERVERS", "DNS"]) {
            // A name for TLS may follow the address.
            let address = server.split('#').next().unwrap_or_default();
            upstreams.extend(format!("{}={address}", domain.trim_start_matches('~')).parse::<Upstream>());
        }
    }

    upstreams.retain(|upstream: &Upstream| {
        let address = upstream.address();
        let lacks_zone = matches!(address, SocketAddr::V6(v6) if v6.ip().is_unicast_link_local() && v6.scope_id() == 0);
        !upstream.is_default() && address.ip() != own_ip && !lacks_zone
    });
    upstreams
}

fn values<'a>(state: &'a str, keys: &[&str]) -> Vec<&'a str> {
    let entries = state.lines().filter_map(|line| line.split_once('=')).filter(|(key, _)| keys.contains(key));
    entries.flat_map(|(_, list)| list.trim_matches('"').split_whitespace()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_links_domains_go_to_its_resolvers() {
        for (states, expected) in [
            ("DNS=192.0.2.1 192.0.2.2\nDOMAINS=lan", ""),
            ("SERVERS=100.64.0.53\nDOMAINS=vpn ~corp ~.", "vpn.=100.64.0.53:53 corp.=100.64.0.53:53"),
            ("DNS=\"192.0.2.9:54#name fe80::1\"\nDOMAINS=\nROUTE_DOMAINS=corp", "corp.=192.0.2.9:54"),
            ("DNS=192.0.2.9\nDOMAINS=lan|DNS=192.0.2.1\nDOMAINS=lan", "lan.=192.0.2.1:53 lan.=192.0.2.9:53"),
            ("OPER_STATE=off\nDNS=192.0.2.9\nDOMAINS=corp", ""),
            ("SERVERS=10.43.0.10\nDOMAINS=~cluster.local", ""),
            ("SERVERS=nonsense\nDOMAINS=corp", ""),
        ] {
            let links = states.split('|').map(|state| of_link(state, IpAddr::from([10, 43, 0, 10]))).collect();
            let found = combine(links, Some(SocketAddr::from(([192, 0, 2, 1], 53))));
            assert_eq!(found.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "), expected, "{states}");
        }
    }
}
