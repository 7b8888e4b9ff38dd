//! Data plane state (DNS zone, proxy table and health check ports), derived incrementally from the agent's updates
//! without I/O.

use super::protocol::Update;
use super::{health, ingress, node_health};
use crate::tables::Tables;
use skiff_compose_proto::annotations::HOST_NETWORK;
use skiff_daemon::supervise;
use skiff_dns::Zone;
use skiff_ingress::{Ipv6Relay, Table};
use skiff_network::rules;
use skiff_pods::Key;
use std::net::IpAddr;

pub struct DataPlaneState {
    local_node: rules::LocalNode,
    tables: Tables,
    relays: Vec<Ipv6Relay>,
    pub zone: Zone,
    pub ingress: Table,
    pub health: health::DesiredHealthChecks,
    /// Whether a Service has requested port 53 of the nodes. It stays set, so that DNS changes its port only once.
    pub is_dns_port_wanted: bool,
}

impl DataPlaneState {
    pub fn new(node: String, cluster_domain: &str, dns_ip: IpAddr) -> DataPlaneState {
        let mut zone = Zone::new(cluster_domain, Some(dns_ip));
        zone.is_loading = true;
        let local_node = rules::LocalNode { node, zone: None };
        DataPlaneState {
            local_node,
            tables: Tables::default(),
            relays: Vec::new(),
            zone,
            ingress: Table::default(),
            health: health::DesiredHealthChecks::new(),
            is_dns_port_wanted: false,
        }
    }

    pub fn apply(&mut self, update: &Update) {
        let previous = self.tables.clone();
        self.tables.apply(&update.objects, 0, update.is_snapshot);
        self.zone.is_loading = false;

        let services = previous.services_changed(&self.tables);
        for key in &services {
            // A Service that triggers a bug must not affect the others.
            let _ = supervise::catch_panic("service", &format!("{}/{}", key.0, key.1), || self.update_service(key));
        }

        if let Some(list) = &update.relays {
            self.relays = list.relays();
        }
        let changes =
            ingress::Changes { previous: &previous, services: &services, has_relays: update.relays.is_some() };
        let _ = supervise::catch_panic("ingresses", &self.local_node.node, || {
            ingress::update_table(&mut self.ingress, &self.tables, &self.relays, changes, &self.local_node.node);
        });
    }

    /// Whether load balancers should send traffic to this node.
    pub fn is_node_eligible(&self) -> bool {
        self.tables
            .nodes
            .get(&(String::new(), self.local_node.node.clone()))
            .is_some_and(|node| node_health::is_eligible(node))
    }

    fn update_service(&mut self, key: &Key) {
        let service = self.tables.desired.services.get(key);
        let slices = self.tables.slices_of(key);
        match service.and_then(|service| rules::health(service, &slices, &self.local_node)) {
            Some(check) => self.health.insert(key.clone(), check),
            None => self.health.remove(key),
        };
        self.zone.set(&key.0, &key.1, service.map(|service| &**service), &slices);

        let annotations = service.and_then(|service| service.metadata.annotations.as_ref());
        self.is_dns_port_wanted |= annotations.is_some_and(|annotations| annotations.contains_key(HOST_NETWORK));
    }
}
