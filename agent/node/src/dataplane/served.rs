//! The DNS zone, proxy table and health check ports, derived incrementally from the agent's updates. Pure.

use super::protocol::Update;
use super::{health, ingress};
use crate::tables::Tables;
use skiff_daemon::supervise;
use skiff_dns::Zone;
use skiff_ingress::Table;
use skiff_network::rules;
use skiff_pods::Key;
use std::net::IpAddr;

pub struct Served {
    here: rules::Here,
    tables: Tables,
    pub zone: Zone,
    pub ingress: Table,
    pub health: health::Wanted,
}

impl Served {
    pub fn new(node: String, cluster_domain: &str, dns_ip: IpAddr) -> Served {
        let mut zone = Zone::new(cluster_domain, Some(dns_ip));
        zone.is_loading = true;
        let here = rules::Here { node, zone: None };
        Served { here, tables: Tables::default(), zone, ingress: Table::default(), health: health::Wanted::new() }
    }

    pub fn apply(&mut self, update: &Update) {
        let before = self.tables.clone();
        self.tables.apply(&update.objects, 0, update.is_snapshot);
        self.zone.is_loading = false;
        let services = before.services_changed(&self.tables);
        for key in &services {
            // A Service that triggers a bug must not affect the others.
            let _ = supervise::caught("service", &format!("{}/{}", key.0, key.1), || self.follow_service(key));
        }
        let _ = supervise::caught("ingresses", &self.here.node, || {
            ingress::follow(&mut self.ingress, &before, &self.tables, &services, &self.here.node);
        });
    }

    fn follow_service(&mut self, key: &Key) {
        let (service, slices) = (self.tables.desired.services.get(key), self.tables.slices_of(key));
        match service.and_then(|service| rules::health(service, &slices, &self.here)) {
            Some(check) => self.health.insert(key.clone(), check),
            None => self.health.remove(key),
        };
        self.zone.set(&key.0, &key.1, service.map(|service| &**service), &slices);
    }
}
