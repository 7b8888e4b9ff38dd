//! Decides which names a node's kubelet API certificate may have. It comes from the CA that clients trust for the API
//! server, so it must not be valid for any name or address at which they reach a server.

use crate::state::ServerState;
use skiff_identity::{SERVER_NAME, Subject};
use skiff_types::cidr::Cidr;
use std::net::{IpAddr, SocketAddr};

/// The names and addresses that a node cannot have.
struct Reserved {
    hosts: Vec<String>,
    services: Vec<Cidr>,
}

/// The subject for a node. Only a server's own node (`is_own`) shares that server's name and address.
pub fn subject(server: &ServerState, node: &str, is_own: bool, addresses: &[String]) -> Subject {
    let options = &server.options;
    let servers = server.store.members().into_iter().filter(|member| !is_own || member.id != server.store.id());
    let mut hosts: Vec<String> = servers.flat_map(|member| [member.name, member.client_addr]).collect();
    hosts.extend(options.tls_san.iter().chain(&options.registry_names).cloned());
    hosts.extend(server.virtual_ip.get().map(|ip| ip.to_string()));
    if is_own {
        hosts.retain(|host| ![options.name.clone(), options.advertise.to_string()].contains(&without_port(host)));
    } else {
        hosts.extend(options.own_addresses.iter().map(IpAddr::to_string));
    }
    let services = Cidr::list(&options.service_cidr).unwrap_or_default();
    Reserved { hosts, services }.subject(node, addresses)
}

/// The canonical host of `host` or `host:port`.
fn without_port(text: &str) -> String {
    let address = text.parse::<SocketAddr>().map(|socket| socket.ip()).or_else(|_| text.parse::<IpAddr>());
    let name = || text.split(':').next().unwrap_or_default().to_ascii_lowercase();
    address.map_or_else(|_| name(), |address| address.to_canonical().to_string())
}

impl Reserved {
    fn contains_host(&self, host: &str) -> bool {
        let is_match = |reserved: String| match reserved.strip_prefix("*.") {
            Some(domain) => host.split_once('.').is_some_and(|(_, rest)| rest == domain),
            None => reserved == host,
        };
        self.hosts.iter().map(|reserved| without_port(reserved)).any(is_match)
    }

    fn subject(&self, node: &str, addresses: &[String]) -> Subject {
        let is_reserved = matches!(node, "localhost" | "kubernetes" | "kubernetes.default" | SERVER_NAME)
            || [".svc", ".cluster.local"].iter().any(|domain| node.ends_with(domain))
            || self.contains_host(node);

        let is_free = |address: &IpAddr| {
            let is_service = self.services.iter().any(|range| range.contains(*address));
            !is_service
                && !address.is_loopback()
                && !address.is_unspecified()
                && !self.contains_host(&address.to_string())
        };

        // An internal and an external address per IP family.
        let addresses = addresses.iter().take(4).filter_map(|text| Some(text.parse::<IpAddr>().ok()?.to_canonical()));
        let names = if is_reserved { Vec::new() } else { vec![node.to_owned()] };
        Subject::Kubelet { name: node.to_owned(), names, addresses: addresses.filter(is_free).collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_gets_no_name_or_address_of_a_server() {
        let hosts = ["s1", "192.0.2.1:6443", "[2001:db8::1]:6443", "API.example:443", "*.lb.example"];
        let reserved =
            Reserved { hosts: hosts.map(String::from).into(), services: Cidr::list("10.43.0.0/16").unwrap() };
        let count = |node: &str, address: &str| match reserved.subject(node, &[address.into()]) {
            Subject::Kubelet { names, addresses, .. } => (names.len(), addresses.len()),
            other => panic!("{other:?}"),
        };

        assert_eq!(count("a1", "192.0.2.2"), (1, 1));
        for node in ["s1", "api.example", "a.lb.example", "kubernetes.default.svc", "localhost", SERVER_NAME] {
            assert_eq!(count(node, "2001:db8::2"), (0, 1), "{node}");
        }

        for address in ["192.0.2.1", "::ffff:192.0.2.1", "2001:DB8:0::1", "10.43.0.1", "127.0.0.1", "text"] {
            assert_eq!(count("a1", address), (1, 0), "{address}");
        }
    }
}
