//! Validation of Services, Endpoints and EndpointSlices.

use crate::common::check::{
    Errors, Format, IMMUTABLE, NEGATIVE, Path, at_most, formatted, indexed, int, invalid_all, list, one_of,
    one_of_if_set, port_number_or_name, required_one_of, shown, some, text,
};
use crate::common::metadata;
use crate::field_error::FieldError;
use skiff_json::{Value, json};
use skiff_types::meta::{self, names};
use std::collections::HashSet;
use std::net::IpAddr;

const AFFINITY_SECONDS_MAX: i64 = 86_400;

pub(crate) fn service(errors: &mut Errors, object: &Value) {
    let null = Value::Null;
    let spec = object.get("spec").unwrap_or(&null);
    let path = Path::new("spec");
    let kind = text(spec, "type");
    let is_headless = text(spec, "clusterIP") == "None";

    if list(spec, "ports").is_empty() && !is_headless && kind != "ExternalName" {
        errors.push(FieldError::required(path.child("ports"), ""));
    }
    match kind {
        "LoadBalancer" => {
            for (i, port) in list(spec, "ports").iter().enumerate() {
                if int(port, "port") == Some(10250) && matches!(text(port, "protocol"), "" | "TCP") {
                    let port_path = path.child("ports").index(i);
                    let detail = "may not expose port 10250 externally since it is used by kubelet";
                    errors.push(FieldError::invalid(port_path, 10250, detail));
                }
            }
            headless_forbidden(errors, is_headless, "LoadBalancer", &path);
        }
        "NodePort" => headless_forbidden(errors, is_headless, "NodePort", &path),
        "ExternalName" => external_name(errors, spec, &path),
        _ => {}
    }

    ports(errors, spec, &path.child("ports"));
    metadata::labels(errors, meta::map_at(spec, &["selector"]), &path.child("selector"));
    affinity(errors, spec, &path);

    for (i, ip) in list(spec, "externalIPs").iter().enumerate() {
        let ip = ip.as_str().unwrap_or_default();
        let ip_path = path.child("externalIPs").index(i);
        let problems = names::ip(ip);
        if problems.is_empty() {
            non_special_ip(errors, ip, &ip_path);
        }
        invalid_all(errors, &ip_path, ip, problems);
    }

    required_one_of(errors, spec, "type", &path, &["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"]);
    node_ports(errors, spec, &path);
    load_balancer(errors, spec, &path);
    external_traffic(errors, spec, &path);
    if matches!(kind, "NodePort" | "LoadBalancer" | "ClusterIP") && some(spec, "internalTrafficPolicy").is_none() {
        errors.push(FieldError::required(path.child("internalTrafficPolicy"), ""));
    }
    one_of_if_set(errors, spec, "internalTrafficPolicy", &path, &["Cluster", "Local"]);
    one_of_if_set(errors, spec, "trafficDistribution", &path, &["PreferClose", "PreferSameZone", "PreferSameNode"]);
    cluster_ips(errors, spec, &path);
}

fn headless_forbidden(errors: &mut Errors, is_headless: bool, kind: &str, path: &Path) {
    if is_headless {
        let detail = format!("may not be set to 'None' for {kind} services");
        errors.push(FieldError::invalid(path.child("clusterIPs").index(0), "None", detail));
    }
}

fn external_name(errors: &mut Errors, spec: &Value, path: &Path) {
    if !list(spec, "clusterIPs").is_empty() {
        let detail = "does not apply to the type ExternalName";
        errors.push(FieldError::forbidden(path.child("clusterIPs"), detail));
    }
    for key in ["ipFamilies", "ipFamilyPolicy"] {
        if some(spec, key).is_some() {
            errors.push(FieldError::forbidden(path.child(key), "does not apply to the type ExternalName"));
        }
    }

    // One trailing dot makes a name absolute.
    let name = text(spec, "externalName");
    let domain = name.strip_suffix('.').unwrap_or(name);
    if domain.is_empty() {
        errors.push(FieldError::required(path.child("externalName"), ""));
    } else {
        invalid_all(errors, &path.child("externalName"), domain, names::dns1123_subdomain(domain));
    }
}

fn ports(errors: &mut Errors, spec: &Value, path: &Path) {
    let ports = list(spec, "ports");
    let mut seen = HashSet::new();
    for (i, port) in ports.iter().enumerate() {
        let port_path = path.index(i);
        let name = text(port, "name");
        if ports.len() > 1 && name.is_empty() {
            errors.push(FieldError::required(port_path.child("name"), ""));
        } else if !name.is_empty() {
            invalid_all(errors, &port_path.child("name"), name, names::dns1123_label(name));
            if !seen.insert(name) {
                errors.push(FieldError::duplicate(port_path.child("name"), name));
            }
        }

        let number = int(port, "port").unwrap_or(0);
        invalid_all(errors, &port_path.child("port"), number, names::port_number(number));
        required_one_of(errors, port, "protocol", &port_path, &["SCTP", "TCP", "UDP"]);
        port_number_or_name(errors, port.get("targetPort"), &port_path.child("targetPort"));
        if let Some(protocol) = some(port, "appProtocol").and_then(Value::as_str) {
            invalid_all(errors, &port_path.child("appProtocol"), protocol, names::qualified_name(protocol));
        }
    }

    let mut seen = HashSet::new();
    for (i, port) in ports.iter().enumerate() {
        if !seen.insert((text(port, "protocol"), int(port, "port"))) {
            // Matches how upstream prints the compared value.
            let value = json!({"Name": "", "Protocol": text(port, "protocol"), "AppProtocol": null,
                "Port": int(port, "port").unwrap_or(0), "TargetPort": 0, "NodePort": 0});
            errors.push(FieldError::duplicate(path.index(i), value));
        }
    }
}

fn affinity(errors: &mut Errors, spec: &Value, path: &Path) {
    required_one_of(errors, spec, "sessionAffinity", path, &["ClientIP", "None"]);

    let config = some(spec, "sessionAffinityConfig");
    let config_path = path.child("sessionAffinityConfig");
    match (text(spec, "sessionAffinity"), config) {
        ("ClientIP", config) => {
            let seconds = config.and_then(|config| meta::i64_at(config, &["clientIP", "timeoutSeconds"]));
            match seconds {
                None => errors.push(FieldError::required(&config_path, "when session affinity type is ClientIP")),
                Some(seconds) if seconds <= 0 || seconds > AFFINITY_SECONDS_MAX => {
                    let detail = format!("must be greater than 0 and less than {AFFINITY_SECONDS_MAX}");
                    errors.push(FieldError::invalid(
                        config_path.child("clientIP").child("timeoutSeconds"),
                        seconds,
                        detail,
                    ));
                }
                Some(_) => {}
            }
        }
        ("None", Some(_)) => {
            errors.push(FieldError::forbidden(&config_path, "must not be set when session affinity is None"))
        }
        _ => {}
    }
}

/// Rejects unspecified, loopback and link-local addresses.
fn non_special_ip(errors: &mut Errors, ip: &str, path: &Path) {
    let Ok(parsed) = ip.parse::<IpAddr>() else { return };
    let is_link_local = match parsed {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.segments()[0] & 0xffc0 == 0xfe80,
    };
    let is_link_local_multicast = match parsed {
        IpAddr::V4(v4) => v4.octets()[..3] == [224, 0, 0],
        IpAddr::V6(v6) => v6.segments()[0] & 0xff0f == 0xff02,
    };

    let mut reject_if = |is_invalid: bool, detail: &str| {
        if is_invalid {
            errors.push(FieldError::invalid(path, ip, detail));
        }
    };
    reject_if(parsed.is_unspecified(), "may not be unspecified (0.0.0.0 or ::)");
    reject_if(parsed.is_loopback(), "may not be in the loopback range (127.0.0.0/8, ::1/128)");
    reject_if(is_link_local, "cannot be a link-local address");
    reject_if(is_link_local_multicast, "cannot be a link-local multicast address");
}

fn node_ports(errors: &mut Errors, spec: &Value, path: &Path) {
    let kind = text(spec, "type");
    let mut seen = HashSet::new();
    for (i, port) in list(spec, "ports").iter().enumerate() {
        let Some(number) = int(port, "nodePort").filter(|number| *number != 0) else { continue };
        let node_port_path = path.child("ports").index(i).child("nodePort");
        if kind == "ClusterIP" {
            errors.push(FieldError::forbidden(node_port_path, "may not be used when `type` is 'ClusterIP'"));
            continue;
        }
        let key = (number, text(port, "protocol"));
        if !seen.insert(key) {
            errors.push(FieldError::duplicate(node_port_path, number));
        }
    }
}

fn load_balancer(errors: &mut Errors, spec: &Value, path: &Path) {
    let is_load_balancer = text(spec, "type") == "LoadBalancer";
    if !list(spec, "loadBalancerSourceRanges").is_empty() {
        let ranges_path = path.child("LoadBalancerSourceRanges");
        if !is_load_balancer {
            errors.push(FieldError::forbidden(&ranges_path, "only a LoadBalancer Service has source ranges"));
        }
        for (i, range) in list(spec, "loadBalancerSourceRanges").iter().enumerate() {
            let range = range.as_str().unwrap_or_default();
            invalid_all(errors, &ranges_path.index(i), range, names::cidr(range.trim()));
        }
    }

    if some(spec, "allocateLoadBalancerNodePorts").is_none() && is_load_balancer {
        errors.push(FieldError::required(path.child("allocateLoadBalancerNodePorts"), ""));
    }
    if some(spec, "allocateLoadBalancerNodePorts").is_some() && !is_load_balancer {
        let allocate_path = path.child("allocateLoadBalancerNodePorts");
        errors.push(FieldError::forbidden(allocate_path, "only a LoadBalancer Service has this field; remove it"));
    }

    if let Some(class) = some(spec, "loadBalancerClass").and_then(Value::as_str) {
        let class_path = path.child("loadBalancerClass");
        if is_load_balancer {
            invalid_all(errors, &class_path, class, names::qualified_name(class));
        } else {
            errors.push(FieldError::forbidden(class_path, "may only be used when `type` is 'LoadBalancer'"));
        }
    }
}

fn external_traffic(errors: &mut Errors, spec: &Value, path: &Path) {
    let policy = text(spec, "externalTrafficPolicy");
    let kind = text(spec, "type");
    let is_external =
        matches!(kind, "NodePort" | "LoadBalancer") || (kind == "ClusterIP" && !list(spec, "externalIPs").is_empty());
    let health_port = int(spec, "healthCheckNodePort").unwrap_or(0);

    if policy.is_empty() {
        if is_external {
            errors.push(FieldError::required(path.child("externalTrafficPolicy"), ""));
        }
    } else if !is_external {
        let detail = "may only be set for externally-accessible services";
        errors.push(FieldError::invalid(path.child("externalTrafficPolicy"), policy, detail));
    } else {
        one_of(errors, spec, "externalTrafficPolicy", path, &["Cluster", "Local"]);
    }

    if health_port < 0 {
        errors.push(FieldError::invalid(path.child("healthCheckNodePort"), health_port, NEGATIVE));
    } else if health_port > 0 && !(kind == "LoadBalancer" && policy == "Local") {
        let detail = "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'";
        errors.push(FieldError::invalid(path.child("healthCheckNodePort"), health_port, detail));
    }
}

pub(super) fn cluster_ips(errors: &mut Errors, spec: &Value, path: &Path) {
    if text(spec, "type") == "ExternalName" {
        return;
    }
    ip_families(errors, spec, path);

    let cluster_ips_path = path.child("clusterIPs");
    let primary_ip = text(spec, "clusterIP");
    let ips = list(spec, "clusterIPs");
    if ips.is_empty() {
        if !primary_ip.is_empty() {
            errors.push(FieldError::required(&cluster_ips_path, ""));
        }
    } else if ips[0].as_str().unwrap_or_default() != primary_ip {
        errors.push(FieldError::invalid(
            &cluster_ips_path,
            shown(spec, "clusterIPs"),
            "first value must match `clusterIP`",
        ));
    }

    let families = list(spec, "ipFamilies");
    for (i, ip) in ips.iter().enumerate() {
        match ip.as_str().unwrap_or_default() {
            "None" if ips.len() > 1 => {
                let detail = "'None' cannot stand beside an address";
                errors.push(FieldError::invalid(&cluster_ips_path, shown(spec, "clusterIPs"), detail));
            }
            "None" => {}
            ip => cluster_ip(errors, &cluster_ips_path, i, ip, families.get(i).and_then(Value::as_str)),
        }
    }

    let is_v6 = |ip: &Value| Some(ip.as_str()?.parse::<IpAddr>().ok()?.is_ipv6());
    if matches!(ips, [first, second] if is_v6(first).is_some() && is_v6(first) == is_v6(second)) {
        let detail = "can have one IPv4 and one IPv6 address at most";
        errors.push(FieldError::invalid(&cluster_ips_path, shown(spec, "clusterIPs"), detail));
    }
    if ips.len() > 2 {
        errors.push(FieldError::invalid(&cluster_ips_path, shown(spec, "clusterIPs"), "can have at most two entries"));
    }
}

fn ip_families(errors: &mut Errors, spec: &Value, path: &Path) {
    let families = list(spec, "ipFamilies");
    let mut seen = HashSet::new();
    for (i, family) in families.iter().enumerate() {
        let name = family.as_str().unwrap_or_default();
        let family_path = path.child("ipFamilies").index(i);
        if !matches!(name, "IPv4" | "IPv6") {
            errors.push(FieldError::not_supported(&family_path, name, &["IPv4", "IPv6"]));
        }
        if !seen.insert(family) {
            errors.push(FieldError::duplicate(&family_path, name));
        }
    }

    one_of_if_set(errors, spec, "ipFamilyPolicy", path, &["PreferDualStack", "RequireDualStack", "SingleStack"]);
}

/// Validates one cluster IP, which must match the `ipFamilies` entry at the same index.
fn cluster_ip(errors: &mut Errors, path: &Path, index: usize, ip: &str, family: Option<&str>) {
    let ip_path = path.index(index);
    let problems = names::ip(ip);
    if !problems.is_empty() {
        return invalid_all(errors, &ip_path, ip, problems);
    }

    let actual = if ip.contains(':') { "IPv6" } else { "IPv4" };
    if let Some(expected @ ("IPv4" | "IPv6")) = family
        && expected != actual
    {
        let detail = format!("expected an {expected} value as indicated by `ipFamilies[{index}]`");
        errors.push(FieldError::invalid(&ip_path, ip, detail));
    }
}

pub(crate) fn update(errors: &mut Errors, new: &Value, old: &Value) {
    let null = Value::Null;
    let spec = new.get("spec").unwrap_or(&null);
    let old_spec = old.get("spec").unwrap_or(&null);
    let path = Path::new("spec");

    let keeps_cluster_ip = text(old_spec, "type") != "ExternalName" && text(spec, "type") != "ExternalName";
    let first_ip = list(spec, "clusterIPs").first();
    let old_first_ip = list(old_spec, "clusterIPs").first();
    if keeps_cluster_ip && old_first_ip.is_some() && first_ip.is_some() && first_ip != old_first_ip {
        let detail = "may not change once set";
        errors.push(FieldError::invalid(path.child("clusterIPs").index(0), shown(spec, "clusterIPs"), detail));
    }

    let stays_load_balancer = text(spec, "type") == "LoadBalancer" && text(old_spec, "type") == "LoadBalancer";
    if stays_load_balancer && some(spec, "loadBalancerClass") != some(old_spec, "loadBalancerClass") {
        let detail = "may not change once set";
        errors.push(FieldError::invalid(path.child("loadBalancerClass"), shown(spec, "loadBalancerClass"), detail));
    }

    let needs_health_port =
        |spec: &Value| text(spec, "type") == "LoadBalancer" && text(spec, "externalTrafficPolicy") == "Local";
    if needs_health_port(spec)
        && needs_health_port(old_spec)
        && int(spec, "healthCheckNodePort") != int(old_spec, "healthCheckNodePort")
    {
        errors.push(FieldError::forbidden(path.child("healthCheckNodePort"), IMMUTABLE));
    }
}

pub(crate) fn status(errors: &mut Errors, object: &Value) {
    let ingress = meta::list_at(object, &["status", "loadBalancer", "ingress"]);
    let path = Path::new("status").child("loadBalancer").child("ingress");
    if !ingress.is_empty() && meta::str_at(object, &["spec", "type"]) != "LoadBalancer" {
        errors.push(FieldError::forbidden(&path, "may only be used when `spec.type` is 'LoadBalancer'"));
        return;
    }

    for (i, entry) in ingress.iter().enumerate() {
        let entry_path = path.index(i);
        let ip = text(entry, "ip");
        let host = text(entry, "hostname");
        if !ip.is_empty() {
            invalid_all(errors, &entry_path.child("ip"), ip, names::ip(ip));
        }
        if !ip.is_empty() && some(entry, "ipMode").is_none() {
            errors.push(FieldError::required(entry_path.child("ipMode"), "an entry with an `ip` needs it"));
        }
        if ip.is_empty() && some(entry, "ipMode").is_some() {
            errors.push(FieldError::forbidden(entry_path.child("ipMode"), "applies only to an entry with an `ip`"));
        }
        one_of_if_set(errors, entry, "ipMode", &entry_path, &["Proxy", "VIP"]);
        if !host.is_empty() {
            invalid_all(errors, &entry_path.child("hostname"), host, names::dns1123_subdomain(host));
            if host.parse::<IpAddr>().is_ok() {
                errors.push(FieldError::invalid(
                    entry_path.child("hostname"),
                    host,
                    "takes a host name instead of an IP address",
                ));
            }
        }
    }
}

pub(crate) fn endpoints(errors: &mut Errors, object: &Value) {
    let path = Path::new("subsets");
    for (i, subset) in list(object, "subsets").iter().enumerate() {
        let subset_path = path.index(i);
        if list(subset, "addresses").is_empty() && list(subset, "notReadyAddresses").is_empty() {
            errors.push(FieldError::required(&subset_path, "list one or more `addresses` or `notReadyAddresses`"));
        }

        for name in ["addresses", "notReadyAddresses"] {
            for (address_index, address) in list(subset, name).iter().enumerate() {
                let address_path = subset_path.child(name).index(address_index);
                let ip = text(address, "ip");
                let problems = names::ip(ip);
                let is_valid = problems.is_empty();
                invalid_all(errors, &address_path.child("ip"), ip, problems);
                if !text(address, "hostname").is_empty() {
                    let host = text(address, "hostname");
                    invalid_all(errors, &address_path.child("hostname"), host, names::dns1123_label(host));
                }
                if let Some(node) = some(address, "nodeName").and_then(Value::as_str) {
                    invalid_all(errors, &address_path.child("nodeName"), node, names::dns1123_subdomain(node));
                }
                if is_valid {
                    non_special_ip(errors, ip, &address_path.child("ip"));
                }
            }
        }

        let ports = list(subset, "ports");
        for (port_index, port) in ports.iter().enumerate() {
            let port_path = subset_path.child("ports").index(port_index);
            let name = text(port, "name");
            if ports.len() > 1 && name.is_empty() {
                errors.push(FieldError::required(port_path.child("name"), ""));
            } else if !name.is_empty() {
                invalid_all(errors, &port_path.child("name"), name, names::dns1123_label(name));
            }
            let number = int(port, "port").unwrap_or(0);
            invalid_all(errors, &port_path.child("port"), number, names::port_number(number));
            required_one_of(errors, port, "protocol", &port_path, &["SCTP", "TCP", "UDP"]);
            if let Some(protocol) = some(port, "appProtocol").and_then(Value::as_str) {
                invalid_all(errors, &port_path.child("appProtocol"), protocol, names::qualified_name(protocol));
            }
        }
    }
}

/// EndpointSlice limits: 1000 endpoints, 20000 ports, 100 addresses per endpoint.
const SLICE_ENDPOINTS_MAX: usize = 1000;
const SLICE_PORTS_MAX: usize = 20_000;
const ENDPOINT_ADDRESSES_MAX: usize = 100;

pub(crate) fn endpoint_slice(errors: &mut Errors, object: &Value) {
    let family = text(object, "addressType");
    let root = Path::new("");
    required_one_of(errors, object, "addressType", &root, &["FQDN", "IPv4", "IPv6"]);

    let endpoints = list(object, "endpoints");
    if endpoints.len() > SLICE_ENDPOINTS_MAX {
        errors.push(FieldError::too_many("endpoints", endpoints.len(), SLICE_ENDPOINTS_MAX));
    }
    for (i, endpoint) in endpoints.iter().enumerate() {
        let endpoint_path = Path::new("endpoints").index(i);
        let addresses = list(endpoint, "addresses");
        if addresses.is_empty() {
            errors.push(FieldError::required(endpoint_path.child("addresses"), "list one or more addresses"));
        } else if addresses.len() > ENDPOINT_ADDRESSES_MAX {
            errors.push(FieldError::too_many(
                endpoint_path.child("addresses"),
                addresses.len(),
                ENDPOINT_ADDRESSES_MAX,
            ));
        }
        for (address_index, address) in addresses.iter().enumerate() {
            slice_address(
                errors,
                address.as_str().unwrap_or_default(),
                family,
                &endpoint_path.child("addresses"),
                address_index,
            );
        }

        if let Some(node) = some(endpoint, "nodeName").and_then(Value::as_str) {
            invalid_all(errors, &endpoint_path.child("nodeName"), node, names::dns1123_subdomain(node));
        }
        if let Some(host) = some(endpoint, "hostname").and_then(Value::as_str) {
            invalid_all(errors, &endpoint_path.child("hostname"), host, names::dns1123_label(host));
        }
        if let Some(endpoint_hints) = some(endpoint, "hints") {
            hints(errors, endpoint_hints, &endpoint_path.child("hints"));
        }
    }
    slice_ports(errors, object);
}

fn hints(errors: &mut Errors, hints: &Value, path: &Path) {
    const HINTS_MAX: usize = 8;
    for (key, format) in [("forZones", names::label_value as Format), ("forNodes", names::dns1123_subdomain)] {
        at_most(errors, hints, key, path, HINTS_MAX);
        let mut seen = HashSet::new();
        for (hint, hint_path) in indexed(hints, key, path).filter(|_| list(hints, key).len() <= HINTS_MAX) {
            if !seen.insert(text(hint, "name")) {
                errors.push(FieldError::duplicate(hint_path.child("name"), text(hint, "name")));
            }
            formatted(errors, hint, "name", &hint_path, format);
        }
    }
}

fn slice_address(errors: &mut Errors, address: &str, family: &str, path: &Path, index: usize) {
    let address_path = &path.index(index);
    match family {
        "IPv4" | "IPv6" => {
            let problems = names::ip(address);
            if !problems.is_empty() {
                return invalid_all(errors, address_path, address, problems);
            }
            if address.contains(':') != (family == "IPv6") {
                errors.push(FieldError::invalid(path, address, format!("must be an {family} address")));
            }
            non_special_ip(errors, address, address_path);
        }
        "FQDN" => {
            let domain = address.strip_suffix('.').unwrap_or(address);
            invalid_all(errors, address_path, address, names::dns1123_subdomain(domain));
            if !domain.contains('.') {
                let detail = "needs a domain with a dot, such as example.com";
                errors.push(FieldError::invalid(address_path, address, detail));
            }
        }
        _ => {}
    }
}

fn slice_ports(errors: &mut Errors, object: &Value) {
    let ports = list(object, "ports");
    if ports.len() > SLICE_PORTS_MAX {
        errors.push(FieldError::too_many("ports", ports.len(), SLICE_PORTS_MAX));
        return;
    }

    let mut seen = HashSet::new();
    for (i, port) in ports.iter().enumerate() {
        let port_path = Path::new("ports").index(i);
        let name = text(port, "name");
        if !name.is_empty() {
            invalid_all(errors, &port_path.child("name"), name, names::dns1123_label(name));
        }
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(port_path.child("name"), name));
        }

        required_one_of(errors, port, "protocol", &port_path, &["SCTP", "TCP", "UDP"]);
        if let Some(number) = int(port, "port") {
            invalid_all(errors, &port_path.child("port"), number, names::port_number(number));
        }
        if let Some(protocol) = some(port, "appProtocol").and_then(Value::as_str) {
            invalid_all(errors, &port_path.child("appProtocol"), protocol, names::qualified_name(protocol));
        }
    }
}
