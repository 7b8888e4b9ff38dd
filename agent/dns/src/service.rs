//! DNS records for one Service, its endpoints and its ports.
//!
//! Endpoints and ports are stored as two lists. Their product, the SRV records, is built per query and never stored.

use hickory_proto::rr::rdata::{CNAME, SRV};
use hickory_proto::rr::{Name, RData, RecordType};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

pub const DNS_PORT: u16 = 53;
/// Records of one type in a response. No more fit into the 65,535 bytes of a DNS message.
pub const RECORDS_MAX: usize = 4096;

#[derive(Debug, Clone, PartialEq)]
struct Port {
    /// `_name._protocol` in lower case; None for an unnamed port.
    label: Option<String>,
    number: u16,
}

impl Port {
    fn new(name: Option<&str>, protocol: Option<&str>, number: i32) -> Option<Port> {
        let label = |name| format!("_{name}._{}", protocol.unwrap_or("TCP")).to_ascii_lowercase();
        Some(Port { label: name.filter(|name| !name.is_empty()).map(label), number: number.try_into().ok()? })
    }
}

/// The published endpoints of an EndpointSlice, with their hostnames.
#[derive(Debug, Clone, PartialEq)]
struct Slice {
    ports: Vec<Port>,
    endpoints: Vec<(IpAddr, Option<Box<str>>)>,
    /// The endpoints that have only their own name, and are left out of the Service's.
    withdrawn: BTreeSet<IpAddr>,
}

/// The records of one service.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ServiceNames {
    /// The service's own name, in lower case, without the final dot.
    service_name: String,
    alias: Option<Name>,
    /// Empty for a headless Service.
    cluster_ips: BTreeSet<IpAddr>,
    ports: Vec<Port>,
    slices: Vec<Slice>,
    /// Whether it has an EndpointSlice, even an empty one.
    has_slice: bool,
}

impl ServiceNames {
    /// Builds the records of the Service whose full name is `service_name`. Empty if the Service has no valid DNS data.
    pub fn new(service_name: &str, service: &Service, slices: &[Arc<EndpointSlice>]) -> ServiceNames {
        let mut names = ServiceNames { service_name: service_name.to_ascii_lowercase(), ..ServiceNames::default() };
        let Some(spec) = &service.spec else { return names };
        if spec.type_.as_deref() == Some("ExternalName") {
            names.alias = spec.external_name.as_deref().and_then(fqdn);
            return names;
        }

        names.cluster_ips =
            spec.cluster_ip.iter().chain(spec.cluster_ips.iter().flatten()).filter_map(|ip| ip.parse().ok()).collect();
        let ports = spec.ports.iter().flatten();
        names.ports =
            ports.filter_map(|port| Port::new(port.name.as_deref(), port.protocol.as_deref(), port.port)).collect();

        let convert_slice = |slice: &Arc<EndpointSlice>| {
            let ports = slice.ports.iter().flatten();
            let ports = ports.filter_map(|port| Port::new(port.name.as_deref(), port.protocol.as_deref(), port.port?));
            let named =
                slice.endpoints.iter().flatten().filter(|endpoint| is_published(endpoint) || keeps_name(endpoint));
            let endpoints = named.filter_map(|endpoint| {
                let hostname = endpoint.hostname.as_ref().map(|name| name.to_ascii_lowercase().into());
                Some((endpoint.addresses.first()?.parse().ok()?, hostname))
            });
            let withdrawn = slice.endpoints.iter().flatten().filter(|endpoint| keeps_name(endpoint));
            let withdrawn = withdrawn.filter_map(|endpoint| endpoint.addresses.first()?.parse().ok());
            Slice { ports: ports.collect(), endpoints: endpoints.collect(), withdrawn: withdrawn.collect() }
        };

        names.has_slice = !slices.is_empty();
        let slices = slices.iter().filter(|slice| slice.address_type != "FQDN").map(convert_slice);
        names.slices = slices.filter(|slice| !slice.endpoints.is_empty()).collect();
        names
    }

    /// Cluster DNS itself, which has no Service.
    pub fn for_cluster_dns(service_name: &str, ip: IpAddr) -> ServiceNames {
        let ports = [("dns", "UDP"), ("dns-tcp", "TCP")]
            .map(|(name, protocol)| Port::new(Some(name), Some(protocol), DNS_PORT.into()));
        let ports = ports.into_iter().flatten().collect();
        ServiceNames {
            service_name: service_name.to_ascii_lowercase(),
            cluster_ips: [ip].into(),
            ports,
            ..ServiceNames::default()
        }
    }

    /// A headless Service without a ready endpoint has no name (Kubernetes DNS specification, 2.4.1).
    pub fn is_empty(&self) -> bool {
        self.alias.is_none() && self.cluster_ips.is_empty() && self.slices.is_empty()
    }

    /// The records of one type, or the CNAME, for a name below the Service's (empty for the Service itself). `None` if
    /// the name does not exist.
    pub fn get(&self, subdomain: &str, kind: RecordType) -> Option<Vec<RData>> {
        if let Some(target) = &self.alias {
            return subdomain.is_empty().then(|| vec![RData::CNAME(CNAME(target.clone()))]);
        }
        let is_requested = |record_type: RecordType| kind == record_type || kind == RecordType::ANY;

        if subdomain.starts_with('_') {
            let is_exact_match = |port: &Port| port.label.as_deref() == Some(subdomain);
            let is_protocol_match =
                |port: &Port| port.label.as_ref().is_some_and(|label| label.rsplit('.').next() == Some(subdomain));
            let slice_ports = self.slices.iter().flat_map(|slice| &slice.ports);
            let mut ports =
                self.ports.iter().filter(|_| !self.is_headless()).chain(slice_ports.filter(|_| self.is_headless()));
            let exists = ports.any(|port| is_exact_match(port) || is_protocol_match(port));
            return exists
                .then(|| if is_requested(RecordType::SRV) { self.srv("", is_exact_match) } else { Vec::new() });
        }

        let addresses: BTreeSet<IpAddr> = if subdomain.is_empty() && !self.is_headless() {
            self.cluster_ips.clone()
        } else {
            self.slices.iter().flat_map(|slice| slice.named(subdomain)).map(|(ip, _)| *ip).collect()
        };
        if addresses.is_empty() {
            return None;
        }

        let records = addresses.into_iter().map(RData::from).filter(|record| is_requested(record.record_type()));
        let srv = if is_requested(RecordType::SRV) { self.srv(subdomain, |_| true) } else { Vec::new() };
        Some(records.take(RECORDS_MAX).chain(srv).collect())
    }

    /// The addresses of all SRV targets, by their names in lower case.
    pub fn targets(&self) -> BTreeMap<String, BTreeSet<IpAddr>> {
        let mut addresses = BTreeMap::from([(format!("{}.", self.service_name), self.cluster_ips.clone())]);
        for endpoint in self.slices.iter().filter(|_| self.is_headless()).flat_map(|slice| &slice.endpoints) {
            addresses.entry(self.name_of(endpoint)).or_default().insert(endpoint.0);
        }
        addresses
    }

    /// The addresses that have a name here.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let endpoints = self.slices.iter().flat_map(|slice| &slice.endpoints).map(|(ip, _)| *ip);
        self.cluster_ips.iter().copied().chain(endpoints)
    }

    /// The cluster IPs, once the endpoints behind them are known.
    pub fn routed_ips(&self) -> impl Iterator<Item = IpAddr> {
        self.cluster_ips.iter().copied().filter(|_| self.has_slice)
    }

    /// The reverse name of an address, and whether it is only the dashed address of a pod behind a cluster IP.
    pub fn reverse_name(&self, ip: IpAddr) -> Option<(Name, bool)> {
        if self.cluster_ips.contains(&ip) {
            return Some((fqdn(&self.service_name)?, false));
        }
        let endpoint = self.slices.iter().flat_map(|slice| &slice.endpoints).find(|(address, _)| *address == ip)?;
        Some((fqdn(&self.name_of(endpoint))?, endpoint.1.is_none() && !self.is_headless()))
    }

    fn is_headless(&self) -> bool {
        self.cluster_ips.is_empty()
    }

    fn name_of(&self, (ip, hostname): &(IpAddr, Option<Box<str>>)) -> String {
        format!("{}.{}.", hostname.as_deref().map_or_else(|| dashed_label(*ip), str::to_owned), self.service_name)
    }

    /// The SRV records for some ports of one endpoint, or with an empty `label` of the Service.
    fn srv(&self, label: &str, is_selected: impl Fn(&Port) -> bool) -> Vec<RData> {
        let record = |(target, port): (String, u16)| Some(RData::SRV(SRV::new(0, 100, port, fqdn(&target)?)));
        let numbers = |ports: &[Port]| -> BTreeSet<u16> {
            ports.iter().filter(|port| is_selected(port)).map(|port| port.number).collect()
        };

        if label.is_empty() && !self.is_headless() {
            let targets = numbers(&self.ports).into_iter().map(|port| (self.service_name.clone(), port));
            return targets.take(RECORDS_MAX).filter_map(record).collect();
        }

        let mut seen = BTreeSet::new();
        let mut records = Vec::new();
        for slice in &self.slices {
            let ports = numbers(&slice.ports);
            let targets =
                slice.named(label).flat_map(|endpoint| ports.iter().map(move |port| (self.name_of(endpoint), *port)));
            // A dual-stack pod is in two slices.
            let unique_targets = targets.take(RECORDS_MAX - records.len()).filter(|target| seen.insert(target.clone()));
            records.extend(unique_targets.filter_map(record));
        }
        records
    }
}

impl Slice {
    /// The endpoints with this hostname or dashed address; all for an empty label.
    fn named<'a>(&'a self, label: &'a str) -> impl Iterator<Item = &'a (IpAddr, Option<Box<str>>)> {
        let address = undashed(label);
        let matches_label = move |(ip, hostname): &&(IpAddr, Option<Box<str>>)| {
            hostname.as_deref() == Some(label) || address == Some(*ip)
        };
        self.endpoints.iter().filter(move |endpoint| {
            if label.is_empty() { !self.withdrawn.contains(&endpoint.0) } else { matches_label(endpoint) }
        })
    }
}

/// Parses a dashed address label such as `10-42-0-5` or `fd42--5`.
pub fn undashed(label: &str) -> Option<IpAddr> {
    let label = Some(label).filter(|label| !label.contains('.'))?;
    label.replace('-', ".").parse().or_else(|_| label.replace('-', ":").parse()).ok()
}

/// Formats an address as a label with no leading or trailing dash.
fn dashed_label(ip: IpAddr) -> String {
    let label = ip.to_string().replace(['.', ':'], "-");
    let zero = |is_needed| if is_needed { "0" } else { "" };
    format!("{}{label}{}", zero(label.starts_with('-')), zero(label.ends_with('-')))
}

/// Whether an endpoint gets DNS records: it must be ready, which `publishNotReadyAddresses` implies.
fn is_published(endpoint: &Endpoint) -> bool {
    endpoint.conditions.as_ref().and_then(|conditions| conditions.ready).unwrap_or(true)
}

/// Whether the endpoint is a Ready pod on a suspected node. It gets no traffic, but its peers must still resolve it.
fn keeps_name(endpoint: &Endpoint) -> bool {
    let is_serving = endpoint
        .conditions
        .as_ref()
        .is_some_and(|conditions| conditions.serving == Some(true) && conditions.terminating == Some(false));
    is_serving && !is_published(endpoint) && endpoint.hostname.is_some()
}

pub fn fqdn(name: &str) -> Option<Name> {
    let mut name = Name::from_ascii(name.trim_end_matches('.')).ok()?;
    name.set_fqdn(true);
    Some(name)
}
