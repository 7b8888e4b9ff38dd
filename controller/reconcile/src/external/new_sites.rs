//! Answers whether the requests for a host would reach an Ingress that does not exist yet.

use super::claims::{self, GatewayHosts};
use super::gateway;
use super::ports::{PortConflict, PortTable};
use super::sites::{ingress_port_numbers, proxy_nodes};
use skiff_routing::Socket;
use skiff_view::View;

/// For each host, the namespace that would get its requests instead of `namespace`.
pub fn rivals(view: &View, hosts: &[String], namespace: &str) -> Vec<Option<String>> {
    let (owners, _) = claims::resolve_owners(claims::of_ingresses(view));
    let (gateways, routes) = gateway::evaluate(view);
    let of_gateways = GatewayHosts::new(&gateways, &routes);
    let http_port = ingress_port_numbers(view).first().copied();

    let rival = |host: &String| {
        owners.rival(host, &[namespace]).or_else(|| of_gateways.rival(http_port?, host, i64::MAX, namespace))
    };
    hosts.iter().map(|host| rival(host).map(String::from)).collect()
}

/// The Ingress ports that pods of other namespaces have taken on some node.
pub fn captured_ports(view: &View, namespace: &str) -> Vec<PortConflict> {
    let table = PortTable::established(view);
    let nodes = proxy_nodes(view, &[]);

    let sockets = ingress_port_numbers(view).into_iter().map(|port| Socket { port, is_udp: false });
    sockets.filter_map(|socket| Some(table.capture(socket, namespace, &nodes)?.conflict)).collect()
}
