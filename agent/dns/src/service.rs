//! The names that one service has, beneath its own name. What the zone says is made of these, one by one, so that a change costs that service's names.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use hickory_proto::rr::rdata::{CNAME, SRV};
use hickory_proto::rr::{Name, RData};
use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};

const DNS_PORT: i32 = 53;

/// The records of one service.
#[derive(Debug, Clone, PartialEq)]
pub struct ServiceNames {
    /// The service's own name, in lower case, without the final dot.
    own: String,
    /// By what stands before the service's own name: nothing, `db-0`, `_sql._tcp`. A name without records is one below which there are names: it
    /// exists, but has no data.
    records: BTreeMap<String, Vec<RData>>,
    /// What an address is called.
    reverse: BTreeMap<IpAddr, Vec<Name>>,
}

impl ServiceNames {
    /// The names of a service, which is called `own` as a whole. None at all when its object gives none that DNS can have.
    pub fn new(own: &str, service: &Service, slices: &[Arc<EndpointSlice>]) -> ServiceNames {
        let mut names = ServiceNames::none(own);
        let Some(spec) = &service.spec else { return names };
        if spec.type_.as_deref() == Some("ExternalName") {
            if let Some(target) = spec.external_name.as_deref().and_then(fqdn) {
                names.add("", RData::CNAME(CNAME(target)));
            }
            return names;
        }
        let addresses: BTreeSet<IpAddr> =
            spec.cluster_ip.iter().chain(spec.cluster_ips.iter().flatten()).filter_map(|ip| ip.parse().ok()).collect();
        for ip in addresses {
            names.address(ip);
        }
        // Only a headless service names its endpoints.
        if spec.cluster_ip.as_deref() == Some("None") {
            names.exists("");
            for slice in slices.iter().filter(|slice| slice.address_type != "FQDN") {
                for endpoint in slice.endpoints.iter().flatten().filter(|endpoint| is_published(endpoint)) {
                    names.endpoint(slice, endpoint);
                }
            }
        } else {
            names.ports(spec.ports.as_deref().unwrap_or_default());
        }
        names
    }

    /// Cluster DNS itself, which has no Service.
    pub fn of_dns(own: &str, ip: IpAddr) -> ServiceNames {
        let port = |name: &str, protocol: &str| ServicePort {
            name: Some(name.to_owned()),
            protocol: Some(protocol.to_owned()),
            port: DNS_PORT,
            ..ServicePort::default()
        };
        let mut names = ServiceNames::none(own);
        names.address(ip);
        names.ports(&[port("dns", "UDP"), port("dns-tcp", "TCP")]);
        names
    }

    fn none(own: &str) -> ServiceNames {
        ServiceNames { own: own.to_ascii_lowercase(), records: BTreeMap::new(), reverse: BTreeMap::new() }
    }

    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Whether the service's own name has any data.
    pub fn has_data(&self) -> bool {
        self.records.get("").is_some_and(|records| !records.is_empty())
    }

    /// The records of the name that stands beneath the service's own (empty: that itself).
    pub fn get(&self, beneath: &str) -> Option<&[RData]> {
        self.records.get(beneath).map(Vec::as_slice)
    }

    /// The addresses that have a name here.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.reverse.keys().copied()
    }

    /// What an address is called here.
    pub fn called(&self, ip: IpAddr) -> &[Name] {
        self.reverse.get(&ip).map(Vec::as_slice).unwrap_or_default()
    }

    fn whole(&self, beneath: &str) -> String {
        if beneath.is_empty() { self.own.clone() } else { format!("{beneath}.{}", self.own) }
    }

    /// An address of the service itself.
    fn address(&mut self, ip: IpAddr) {
        self.add("", RData::from(ip));
        if let Some(name) = fqdn(&self.own) {
            self.reverse.entry(ip).or_default().push(name);
        }
    }

    fn ports(&mut self, ports: &[ServicePort]) {
        let Some(target) = fqdn(&self.own) else { return };
        for port in ports {
            self.offer(port.name.as_deref(), port.protocol.as_deref(), port.port, &target);
        }
    }

    fn endpoint(&mut self, slice: &EndpointSlice, endpoint: &Endpoint) {
        let Some(ip) = endpoint.addresses.first().and_then(|ip| ip.parse::<IpAddr>().ok()) else { return };
        let label = endpoint.hostname.clone().unwrap_or_else(|| dashed(ip)).to_ascii_lowercase();
        let Some(target) = fqdn(&self.whole(&label)) else { return };
        self.add("", RData::from(ip));
        self.add(&label, RData::from(ip));
        let called = self.reverse.entry(ip).or_default();
        if !called.contains(&target) {
            called.push(target.clone());
        }
        for port in slice.ports.iter().flatten() {
            if let Some(number) = port.port {
                self.offer(port.name.as_deref(), port.protocol.as_deref(), number, &target);
            }
        }
    }

    /// A port under `_name._protocol`, and under the service itself.
    fn offer(&mut self, port_name: Option<&str>, protocol: Option<&str>, port: i32, target: &Name) {
        let Ok(number) = u16::try_from(port) else { return };
        let record = RData::SRV(SRV::new(0, 100, number, target.clone()));
        self.add("", record.clone());
        if let Some(port_name) = port_name.filter(|name| !name.is_empty()) {
            let protocol = protocol.unwrap_or("TCP");
            self.add(&format!("_{port_name}._{protocol}").to_ascii_lowercase(), record);
        }
    }

    fn add(&mut self, beneath: &str, record: RData) {
        self.exists(beneath);
        let records = self.records.entry(beneath.to_owned()).or_default();
        if !records.contains(&record) {
            records.push(record);
        }
    }

    /// The name and every name above it, up to the service's own.
    fn exists(&mut self, beneath: &str) {
        let mut rest = beneath;
        while !self.records.contains_key(rest) {
            self.records.insert(rest.to_owned(), Vec::new());
            rest = rest.split_once('.').map_or("", |(_, above)| above);
        }
    }
}

/// An address as a label, which neither begins nor ends with a dash.
fn dashed(ip: IpAddr) -> String {
    let label = ip.to_string().replace(['.', ':'], "-");
    let zero = |is_needed| if is_needed { "0" } else { "" };
    format!("{}{label}{}", zero(label.starts_with('-')), zero(label.ends_with('-')))
}

/// Whether DNS names an endpoint: those that are ready, which includes the unready ones of a service that publishes them.
fn is_published(endpoint: &Endpoint) -> bool {
    endpoint.conditions.as_ref().and_then(|conditions| conditions.ready).unwrap_or(true)
}

pub fn fqdn(name: &str) -> Option<Name> {
    let mut name = Name::from_ascii(name.trim_end_matches('.')).ok()?;
    name.set_fqdn(true);
    Some(name)
}
