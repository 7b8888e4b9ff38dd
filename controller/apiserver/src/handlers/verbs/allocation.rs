//! Service cluster IP and node port allocation, done in the same transaction that writes the Service.
//!
//! Each allocated IP is an IPAddress object that references its Service. Each allocated port is a key under
//! `/registry/ranges/` whose value names the owner. An allocation is conditional on the key being absent, so two
//! servers never allocate the same value and no repair loop is needed.

use crate::components::call::metadata;
use crate::config::Config;
use crate::config::environment::Environment;
use crate::config::service_cidr::ServiceCidr;
use crate::handlers::state::State;
use crate::storage::encode::Stored;
use crate::storage::errors::store_status;
use crate::storage::read::Consistency;
use bytes::Bytes;
use skiff_api::field_error::FieldError;
use skiff_api::status::Status;
use skiff_api::{Kind, strategy};
use skiff_json::{Value, json};
use skiff_store::{Compare, KeyValue, Op, Txn};
use skiff_types::meta;
use std::collections::HashSet;
use std::net::IpAddr;

/// Key prefix of IPAddress objects.
const ADDRESSES: &str = "/registry/networking.k8s.io/ipaddresses/";
/// Key prefix of the allocation records that predate IPAddress objects. An IP is free only if neither key exists.
/// COMPAT(0.1): both are written, because servers of format 1 read only this prefix.
const LEGACY_PREFIX: &str = "/registry/ranges/serviceips/";
const PORTS: &str = "/registry/ranges/servicenodeports/";
/// Number of random attempts before falling back to a linear search of the range.
const RANDOM_ATTEMPTS_MAX: usize = 32;

/// The keys that a write allocates (with their owner) and releases.
#[derive(Debug, Default, Clone, PartialEq)]
pub struct AllocationChanges {
    pub take: Vec<(String, Bytes)>,
    pub release: Vec<String>,
}

/// Label on IPAddresses whose lifetime is tied to a Service. The value matches upstream's allocator.
pub const MANAGED_BY: &str = "ipaddress.kubernetes.io/managed-by";
pub const MANAGER: &str = "ipallocator.k8s.io";

/// Builds the IPAddress object for a Service's IP.
pub fn address_of(ip: &str, service: &Value) -> Value {
    let parent = json!({"resource": "services", "namespace": meta::namespace(service), "name": meta::name(service)});
    json!({
        "metadata": {"name": ip, "labels": {"ipaddress.kubernetes.io/ip-family": if ip.contains(':') { "IPv6" } else { "IPv4" }, MANAGED_BY: MANAGER}},
        "spec": {"parentRef": parent},
    })
}

/// Builds the IPAddress object in its stored encoding.
fn stored_address(state: &State, ip: &str, service: &Value) -> Bytes {
    let mut object = address_of(ip, service);
    metadata::stamp_new(&mut object, &state.config.outside, state.now());
    if let Some(kind) = skiff_api::kinds::by_resource("networking.k8s.io", "v1", "ipaddresses") {
        strategy::prepare_for_create(&kind, &mut object);
    }
    Stored::encode(&object, "IPAddress", "networking.k8s.io/v1")
}

fn address_key(ip: &str) -> String {
    format!("{ADDRESSES}{ip}")
}

/// All keys that mark an IP as allocated.
fn address_keys(ip: &str) -> [String; 2] {
    [address_key(ip), format!("{LEGACY_PREFIX}{ip}")]
}

fn port_key(port: i64) -> String {
    format!("{PORTS}{port}")
}

/// The allocation keys that a Service holds.
fn allocated_keys(service: &Value) -> Vec<String> {
    let mut keys: Vec<String> = meta::list_at(service, &["spec", "clusterIPs"])
        .iter()
        .filter_map(Value::as_str)
        // Parse to normalize, because an IPv6 address has many spellings.
        .filter_map(|ip| ip.parse::<IpAddr>().ok())
        .flat_map(|ip| address_keys(&ip.to_string()))
        .collect();

    let ports = meta::list_at(service, &["spec", "ports"]).iter().filter_map(|port| meta::i64_at(port, &["nodePort"]));
    let health_check_port = meta::i64_at(service, &["spec", "healthCheckNodePort"]);
    for port in ports.chain(health_check_port).filter(|port| *port != 0) {
        let key = port_key(port);
        if !keys.contains(&key) {
            keys.push(key);
        }
    }

    keys
}

/// The allocations to release when an object is deleted.
pub fn release(kind: &Kind, object: &Value) -> AllocationChanges {
    if !kind.is("", "Service") {
        return AllocationChanges::default();
    }
    AllocationChanges { take: Vec::new(), release: allocated_keys(object) }
}

/// Lists the legacy allocation records.
pub async fn legacy_records(state: &State) -> Result<Vec<KeyValue>, Status> {
    Ok(state.scan(LEGACY_PREFIX).await?.kvs)
}

/// The legacy records whose IP no Service uses.
fn find_orphaned<'n>(legacy_records: &'n [KeyValue], services: &[Value]) -> impl Iterator<Item = &'n KeyValue> {
    let allocated: HashSet<Vec<u8>> = services.iter().flat_map(allocated_keys).map(String::into_bytes).collect();
    legacy_records.iter().filter(move |record| !allocated.contains(&record.key[..]))
}

/// Deletes orphaned legacy records, unless they were modified since they were read.
pub async fn delete_orphaned_records(
    state: &State,
    legacy_records: &[KeyValue],
    services: &[Value],
) -> Result<(), Status> {
    for record in find_orphaned(legacy_records, services) {
        let compare = vec![Compare::mod_revision(record.key.clone(), record.mod_revision)];
        let txn = Txn { compare, success: vec![Op::delete(record.key.clone())], ..Txn::default() };
        state.store.txn(txn).await.map_err(store_status)?;
    }
    Ok(())
}

/// Allocates the IPs and ports that a Service needs. Does nothing for other kinds.
pub async fn claim(
    state: &State,
    kind: &Kind,
    new: &mut Value,
    old: Option<&Value>,
) -> Result<AllocationChanges, Status> {
    if !kind.is("", "Service") {
        return Ok(AllocationChanges::default());
    }

    let old_keys = old.map(allocated_keys).unwrap_or_default();
    let owner = format!("{}/{}", meta::namespace(new), meta::name(new));
    let name = meta::name(new).to_string();
    let reject = |error: FieldError| Status::invalid("", "Service", &name, &[error]);
    let service_type = meta::str_at(new, &["spec", "type"]).to_string();

    let ranges = state.service_ranges.known(&state.config.service_cidrs());
    if let Some(error) = check_external_ips(&ranges, new, old) {
        return Err(reject(error));
    }
    if service_type != "ExternalName"
        && let Some(error) = assign_addresses(state, new, &old_keys).await?
    {
        return Err(reject(error));
    }

    let has_opted_out = meta::at(new, &["spec", "allocateLoadBalancerNodePorts"]) == Some(&json!(false));
    let needs_node_ports = service_type == "NodePort" || service_type == "LoadBalancer" && !has_opted_out;
    if let Some(error) = assign_ports(state, new, &old_keys, needs_node_ports).await? {
        return Err(reject(error));
    }

    let new_keys = allocated_keys(new);
    let take = new_keys
        .iter()
        .filter(|key| !old_keys.contains(key) && !skiff_types::bug!("addresses_not_noted"))
        .map(|key| {
            let value = match key.strip_prefix(ADDRESSES) {
                Some(ip) => stored_address(state, ip, new),
                None => Bytes::from(owner.clone()),
            };
            (key.clone(), value)
        })
        .collect();
    let release = old_keys.into_iter().filter(|key| !new_keys.contains(key)).collect();
    Ok(AllocationChanges { take, release })
}

/// The validation error, if a requested IP or port cannot be allocated.
type AllocationError = Option<FieldError>;

/// Rejects external IPs inside a Service CIDR, which would capture other Services' traffic. Entries that predate the
/// range are kept; for those, nodes prefer the Service that owns the IP.
fn check_external_ips(ranges: &[ServiceCidr], new: &Value, old: Option<&Value>) -> AllocationError {
    let external_ips = |service| meta::list_at(service, &["spec", "externalIPs"]);
    let old_ips = old.map(external_ips).unwrap_or_default();
    let range_of = |ip: &Value| {
        let ip = ip.as_str()?.parse().ok()?;
        ranges.iter().find(|range| range.offset(ip).is_some())
    };
    let mut added_ips = external_ips(new).iter().enumerate().filter(|(_, ip)| !old_ips.contains(ip));
    let (index, ip, range) = added_ips.find_map(|(index, ip)| Some((index, ip, range_of(ip)?)))?;
    let detail = format!("must be outside {range}, which is reserved for Service cluster IPs");
    Some(FieldError::invalid(format!("spec.externalIPs[{index}]"), ip.clone(), detail))
}

/// Whether an IP is already allocated.
async fn is_taken(state: &State, ip: &str, consistency: Consistency) -> Result<bool, Status> {
    for key in address_keys(ip) {
        if state.read_key(&key, consistency).await?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Allocates one IP for each of the Service's IP families, unless it is headless.
async fn assign_addresses(state: &State, new: &mut Value, old_keys: &[String]) -> Result<AllocationError, Status> {
    let mut ips = meta::list_at(new, &["spec", "clusterIPs"]).to_vec();
    if meta::str_at(new, &["spec", "clusterIP"]) == "None" {
        return Ok(None);
    }

    for (index, family) in meta::list_at(new, &["spec", "ipFamilies"]).iter().enumerate() {
        let Some(requested_ip) = ips.get(index).and_then(Value::as_str) else {
            ips.push(any_address(state, family).await?.to_string().into());
            continue;
        };
        if let Some(reason) = unavailable_reason(state, requested_ip, old_keys).await? {
            return Ok(Some(FieldError::invalid(
                "spec.clusterIPs",
                json!(ips),
                format!("failed to allocate IP {requested_ip}: {reason}"),
            )));
        }
    }

    new["spec"]["clusterIP"] = json!(ips.first());
    new["spec"]["clusterIPs"] = ips.into();
    Ok(None)
}

async fn any_address(state: &State, family: &Value) -> Result<IpAddr, Status> {
    let configured = state.config.service_cidrs();
    let of_family =
        |ranges: Vec<ServiceCidr>| ranges.into_iter().filter(|range| family == range.family()).collect::<Vec<_>>();

    if let Some(ip) = free_address(state, &of_family(state.service_ranges.allocatable(&configured))).await? {
        return Ok(ip);
    }

    // A range may have just been added, so re-read the ranges before failing.
    let ranges = of_family(state.service_ranges.fresh(&configured, &state.store).await?);
    free_address(state, &ranges).await?.ok_or_else(|| {
        let range_names: Vec<String> = ranges.iter().map(ToString::to_string).collect();
        Status::internal_error(format!("failed to allocate a serviceIP: range {} is full", range_names.join(", ")))
    })
}

/// The reason why a Service cannot have the IP it requests, if any.
async fn unavailable_reason(state: &State, requested_ip: &str, old_keys: &[String]) -> Result<Option<String>, Status> {
    let out_of_range = Ok(Some("the provided network does not match the current range".to_owned()));
    let Ok(ip) = requested_ip.parse::<IpAddr>() else { return out_of_range };
    if old_keys.contains(&address_key(&ip.to_string())) {
        return Ok(None);
    }

    let configured = state.config.service_cidrs();
    let mut ranges = state.service_ranges.allocatable(&configured);
    if !ranges.iter().any(|range| range.offset(ip).is_some()) {
        ranges = state.service_ranges.fresh(&configured, &state.store).await?;
    }
    let Some(range) = ranges.iter().find(|range| range.offset(ip).is_some()) else { return out_of_range };

    // IPv6 has no broadcast address.
    let is_usable_in = |range: &ServiceCidr| {
        range.offset(ip).is_some_and(|offset| offset != 0 && (ip.is_ipv6() || offset != u128::from(range.size() - 1)))
    };
    if !ranges.iter().any(is_usable_in) {
        return Ok(Some(format!(
            "the provided IP ({requested_ip}) is not in the valid range. The range of valid IPs is {range}"
        )));
    }

    let is_allocated = is_taken(state, &ip.to_string(), Consistency::Linearizable).await?;
    Ok(is_allocated.then(|| "provided IP is already allocated".to_owned()))
}

/// Size of the static band: the lowest IPs, allocated last because users pick fixed IPs there (as upstream).
fn static_band(cidr: ServiceCidr) -> u32 {
    (cidr.size() / 16).clamp(16.min(cidr.size() / 2), 256)
}

/// The inclusive offsets of the dynamic band of a range.
fn dynamic_band(cidr: ServiceCidr) -> (u32, u32) {
    let last = cidr.size() - 2;
    (static_band(cidr).min(last), last)
}

/// Picks a random range, weighted by size.
fn pick_range(ranges: &[ServiceCidr], environment: &Environment) -> Option<ServiceCidr> {
    if let [range] = ranges {
        return Some(*range);
    }

    let total_size = ranges.iter().map(ServiceCidr::size).fold(0, u32::saturating_add);
    let mut offset = environment.between(0, total_size.checked_sub(1)?);
    for range in ranges {
        if offset < range.size() {
            return Some(*range);
        }
        offset -= range.size();
    }

    ranges.last().copied()
}

async fn free_address(state: &State, ranges: &[ServiceCidr]) -> Result<Option<IpAddr>, Status> {
    for _ in 0..RANDOM_ATTEMPTS_MAX {
        let Some(cidr) = pick_range(ranges, &state.config.outside) else { return Ok(None) };
        let (first, last) = dynamic_band(cidr);
        let ip = cidr.nth(state.config.outside.between(first, last));
        if !is_taken(state, &ip.to_string(), Consistency::Local).await? {
            return Ok(Some(ip));
        }
    }

    let addresses = state.scan(ADDRESSES).await?.kvs;
    let legacy = legacy_records(state).await?;
    let allocated: HashSet<&[u8]> = addresses.iter().chain(&legacy).map(|kv| &kv.key[..]).collect();
    let is_taken = |ip: &IpAddr| address_keys(&ip.to_string()).iter().any(|key| allocated.contains(key.as_bytes()));

    let mut candidates = ranges.iter().flat_map(|cidr| {
        let (first, last) = dynamic_band(*cidr);
        (first..=last).chain(1..first).map(|offset| cidr.nth(offset))
    });
    Ok(candidates.find(|ip| !is_taken(ip)))
}

async fn assign_ports(
    state: &State,
    new: &mut Value,
    old_keys: &[String],
    needs_node_ports: bool,
) -> Result<AllocationError, Status> {
    let (low, high) = state.config.node_port_range;
    let mut reserved: Vec<i64> = Vec::new();
    let mut ports = meta::list_at(new, &["spec", "ports"]).to_vec();

    // Reserve explicitly requested ports first, so that random allocation avoids them.
    let requested = ports
        .iter()
        .enumerate()
        .map(|(index, port)| (format!("spec.ports[{index}].nodePort"), meta::i64_at(port, &["nodePort"])));
    let health_check_port =
        ("spec.healthCheckNodePort".to_owned(), meta::i64_at(new, &["spec", "healthCheckNodePort"]));
    for (field, number) in requested.chain([health_check_port]).collect::<Vec<_>>() {
        let Some(number) = number.filter(|number| *number != 0) else { continue };
        if old_keys.contains(&port_key(number)) || reserved.contains(&number) {
            reserved.push(number);
            continue;
        }
        if number < i64::from(low) || number > i64::from(high) {
            let detail = format!("provided port is not in the valid range. The range of valid ports is {low}-{high}");
            return Ok(Some(FieldError::invalid(field, number, detail)));
        }
        if state.read_key(&port_key(number), Consistency::Linearizable).await?.is_some() {
            return Ok(Some(FieldError::invalid(field, number, "provided port is already allocated")));
        }
        reserved.push(number);
    }

    let is_load_balancer = meta::str_at(new, &["spec", "type"]) == "LoadBalancer";
    if needs_node_ports && is_load_balancer {
        assign_own_numbers(state, &mut ports, old_keys, &mut reserved).await?;
    }

    if needs_node_ports {
        for index in 0..ports.len() {
            if meta::i64_at(&ports[index], &["nodePort"]).unwrap_or(0) != 0 {
                continue;
            }
            // One port number with two protocols gets one node port.
            let same_port = ports.iter().find(|other| {
                other["port"] == ports[index]["port"] && other["nodePort"].as_i64().is_some_and(|number| number != 0)
            });
            let number = match same_port.and_then(|same_port| same_port["nodePort"].as_i64()) {
                Some(number) => number,
                None => free_port(&state.config, state, &reserved).await?,
            };
            reserved.push(number);
            ports[index]["nodePort"] = json!(number);
        }
    }
    if !ports.is_empty() {
        new["spec"]["ports"] = Value::Array(ports);
    }

    let is_local = meta::str_at(new, &["spec", "externalTrafficPolicy"]) == "Local";
    if is_local && is_load_balancer && meta::i64_at(new, &["spec", "healthCheckNodePort"]).unwrap_or(0) == 0 {
        new["spec"]["healthCheckNodePort"] = json!(free_port(&state.config, state, &reserved).await?);
    }
    Ok(None)
}

/// Makes each port in the range of node ports its own node port, if that is free. The nodes serve a load balancer on
/// such a port only then, because no other Service can be allocated it.
async fn assign_own_numbers(
    state: &State,
    ports: &mut [Value],
    old_keys: &[String],
    reserved: &mut Vec<i64>,
) -> Result<(), Status> {
    let (low, high) = state.config.node_port_range;

    for port in ports.iter_mut().filter(|port| meta::i64_at(port, &["nodePort"]).unwrap_or(0) == 0) {
        let number = meta::i64_at(port, &["port"]).unwrap_or(0);
        if !(i64::from(low)..=i64::from(high)).contains(&number) || reserved.contains(&number) {
            continue;
        }

        let key = port_key(number);
        if old_keys.contains(&key) || state.read_key(&key, Consistency::Linearizable).await?.is_none() {
            reserved.push(number);
            port["nodePort"] = json!(number);
        }
    }
    Ok(())
}

async fn free_port(config: &Config, state: &State, reserved: &[i64]) -> Result<i64, Status> {
    let (low, high) = config.node_port_range;
    for _ in 0..RANDOM_ATTEMPTS_MAX {
        let port = i64::from(config.outside.between(u32::from(low), u32::from(high)));
        if !reserved.contains(&port) && state.read_key(&port_key(port), Consistency::Local).await?.is_none() {
            return Ok(port);
        }
    }

    let allocated = state.scan(PORTS).await?;
    let is_taken = |port: i64| allocated.kvs.iter().any(|kv| kv.key == port_key(port).as_bytes());
    let free = (i64::from(low)..=i64::from(high)).find(|port| !reserved.contains(port) && !is_taken(*port));
    free.ok_or_else(|| Status::internal_error(format!("failed to allocate a nodePort: range {low}-{high} is full")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_holds_its_addresses_and_ports() {
        let service = json!({"spec": {"clusterIPs": ["10.43.0.9"], "ports": [{"nodePort": 30001}, {"nodePort": 30001}, {"port": 1}]}});
        assert_eq!(
            allocated_keys(&service),
            [
                "/registry/networking.k8s.io/ipaddresses/10.43.0.9",
                "/registry/ranges/serviceips/10.43.0.9",
                "/registry/ranges/servicenodeports/30001"
            ]
        );
        assert_eq!(allocated_keys(&json!({"spec": {"clusterIPs": ["None"]}})), Vec::<String>::new());
    }

    #[test]
    fn legacy_record_is_orphaned_without_its_service() {
        let service = json!({"spec": {"clusterIPs": ["10.43.0.9"]}});
        let record = |ip: &str| {
            let key = format!("{LEGACY_PREFIX}{ip}").into();
            let value = Bytes::new();
            KeyValue { key, value, create_revision: 1, mod_revision: 1, version: 1, lease: 0 }
        };

        let records = ["10.43.0.8", "10.43.0.9", "10.43.0.90"].map(record);
        let found: Vec<&KeyValue> = find_orphaned(&records, &[service]).collect();
        assert_eq!(found, [&records[0], &records[2]]);
    }

    #[test]
    fn rejects_external_ip_in_service_range() {
        let ranges: Vec<ServiceCidr> = ["10.43.0.0/16", "10.9.0.0/24"].map(|text| text.parse().unwrap()).into();
        let check = |before: &[&str], after: &[&str], expected: Option<&str>| {
            let service = |ips: &[&str]| json!({"spec": {"externalIPs": ips}});
            let found = check_external_ips(&ranges, &service(after), Some(&service(before)));
            assert_eq!(found.map(|error| error.field), expected.map(String::from), "{before:?} {after:?}");
        };

        check(&[], &["192.0.2.1", "fd00::1", "x"], None);
        check(&[], &["192.0.2.1", "10.9.0.7"], Some("spec.externalIPs[1]"));
        check(&[], &["10.43.0.1"], Some("spec.externalIPs[0]"));
        check(&["10.9.0.7"], &["10.9.0.7"], None);
        check(&["10.9.0.7"], &["10.9.0.7", "10.9.0.8"], Some("spec.externalIPs[1]"));
    }

    #[test]
    fn ranges_are_weighted_by_size() {
        let ranges: Vec<ServiceCidr> = ["10.0.0.0/24", "10.1.0.0/25"].map(|text| text.parse().unwrap()).into();
        let environment = crate::config::environment::Environment::default();
        let mut counts = [0, 0];

        for _ in 0..3000 {
            let found = pick_range(&ranges, &environment).unwrap();
            counts[ranges.iter().position(|range| *range == found).unwrap()] += 1;
        }

        assert!((1700..2300).contains(&counts[0]) && counts[0] + counts[1] == 3000, "{counts:?}");
        assert_eq!(pick_range(&[], &environment), None);
    }
}
