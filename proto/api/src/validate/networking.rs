//! Validation of NetworkPolicies, Ingresses, IngressClasses, ServiceCIDRs and IPAddresses.

use super::selectors::label_selector;
use crate::common::check::{
    self, Errors, IMMUTABLE, Path, field, formatted_if_set, formatted_or_empty, immutable, indexed, int, invalid_all,
    list, port_number_or_name, required, required_formatted, some, text,
};
use crate::field_error::FieldError;
use skiff_json::{Value, json};
use skiff_types::meta::{self, names};
use std::net::IpAddr;

const CONTROLLER_LEN_MAX: usize = 250;
const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

pub(crate) fn network_policy(errs: &mut Errors, obj: &Value) {
    let spec = obj.get("spec").unwrap_or(&Value::Null);
    let path = Path::new("spec");
    label_selector(errs, spec.get("podSelector").unwrap_or(&Value::Null), &path.child("podSelector"));
    for (direction, peers) in [("ingress", "from"), ("egress", "to")] {
        for (i, rule) in list(spec, direction).iter().enumerate() {
            let at = path.child(direction).index(i);
            for (port_index, port) in list(rule, "ports").iter().enumerate() {
                policy_port(errs, port, &at.child("ports").index(port_index));
            }
            for (peer_index, peer) in list(rule, peers).iter().enumerate() {
                policy_peer(errs, peer, &at.child(peers).index(peer_index));
            }
        }
    }

    let types = list(spec, "policyTypes");
    let at = path.child("policyTypes");
    if types.len() > 2 {
        errs.push(FieldError::invalid(&at, json!(types), "may not specify more than two policyTypes"));
        return;
    }
    for (i, kind) in types.iter().enumerate() {
        if kind != "Ingress" && kind != "Egress" {
            errs.push(FieldError::not_supported(at.index(i), kind.clone(), &["Egress", "Ingress"]));
        }
    }
}

fn policy_port(errs: &mut Errors, port: &Value, path: &Path) {
    check::one_of_if_set(errs, port, "protocol", path, &["SCTP", "TCP", "UDP"]);
    let end = int(port, "endPort");
    let Some(first) = some(port, "port") else {
        if let Some(end) = end {
            let detail = "may not be specified when `port` is not specified";
            errs.push(FieldError::invalid(path.child("endPort"), end, detail));
        }
        return;
    };

    if let (Some(_), Some(end)) = (first.as_str(), end) {
        let detail = "may not be specified when `port` is non-numeric";
        errs.push(FieldError::invalid(path.child("endPort"), end, detail));
    }
    port_number_or_name(errs, Some(first), &path.child("port"));
    if let (Some(first), Some(end)) = (first.as_i64(), end) {
        if end < first {
            errs.push(FieldError::invalid(path.child("endPort"), end, "must be greater than or equal to `port`"));
        }
        invalid_all(errs, &path.child("endPort"), end, names::port_number(end));
    }
}

fn policy_peer(errs: &mut Errors, peer: &Value, path: &Path) {
    let mut count = 0;
    for key in ["podSelector", "namespaceSelector"] {
        if let Some(selector) = some(peer, key) {
            count += 1;
            label_selector(errs, selector, &path.child(key));
        }
    }
    let block = some(peer, "ipBlock");
    if let Some(block) = block {
        count += 1;
        ip_block(errs, block, &path.child("ipBlock"));
    }
    if count == 0 {
        errs.push(FieldError::required(path, "must specify a peer"));
    } else if count > 1 && block.is_some() {
        errs.push(FieldError::forbidden(path, "may not specify both ipBlock and another peer"));
    }
}

fn ip_block(errs: &mut Errors, block: &Value, path: &Path) {
    let cidr = text(block, "cidr");
    if !required(errs, block, "cidr", path) {
        return;
    }
    let problems = names::cidr(cidr);
    if !problems.is_empty() {
        return invalid_all(errs, &path.child("cidr"), cidr, problems);
    }

    for (i, except) in list(block, "except").iter().enumerate() {
        let at = path.child("except").index(i);
        let except = except.as_str().unwrap_or_default();
        let problems = names::cidr(except);
        let is_valid = problems.is_empty();
        invalid_all(errs, &at, except, problems);
        if is_valid && !is_strictly_inside(except, cidr) {
            errs.push(FieldError::invalid(at, except, format!("must be a strict subset of `{}`", "cidr")));
        }
    }
}

fn is_strictly_inside(inner: &str, outer: &str) -> bool {
    let networks = skiff_types::cidr::parse_network(inner).zip(skiff_types::cidr::parse_network(outer));
    networks.is_some_and(|(inner, outer)| outer.contains(&inner) && inner.prefix_len() > outer.prefix_len())
}

pub(crate) fn ingress(errs: &mut Errors, obj: &Value, is_new: bool) {
    let spec = obj.get("spec").unwrap_or(&Value::Null);
    let path = Path::new("spec");
    let rules = list(spec, "rules");
    let backend = some(spec, "defaultBackend");
    if rules.is_empty() && backend.is_none() {
        let shown = spec.get("rules").cloned().unwrap_or(Value::Null);
        errs.push(FieldError::invalid(&path, shown, "either `defaultBackend` or `rules` must be specified"));
    }
    if let Some(backend) = backend {
        ingress_backend(errs, backend, &path.child("defaultBackend"));
    }

    for (i, rule) in rules.iter().enumerate() {
        ingress_rule(errs, rule, &path.child("rules").index(i));
    }

    for (i, tls) in list(spec, "tls").iter().enumerate() {
        for (host_index, host) in list(tls, "hosts").iter().enumerate() {
            let host = host.as_str().unwrap_or_default();
            host_name(errs, host, &path.child("tls").index(i).child("hosts").index(host_index));
        }
        let secret = text(tls, "secretName");
        if !secret.is_empty() {
            let at = path.child("tls").index(i).child("secretName");
            invalid_all(errs, &at, secret, names::dns1123_subdomain(secret));
        }
    }

    let class = some(spec, "ingressClassName").and_then(Value::as_str);
    if let Some(class) = class {
        invalid_all(errs, &path.child("ingressClassName"), class, names::dns1123_subdomain(class));
    }
    if is_new
        && class.is_some()
        && let Some(old) = meta::annotation(obj, CLASS_ANNOTATION)
    {
        let at = Path::new("annotations").child(CLASS_ANNOTATION);
        errs.push(FieldError::invalid(at, old, "can not be set when the class field is also set"));
    }
}

fn host_name(errs: &mut Errors, host: &str, path: &Path) {
    let problems =
        if host.contains('*') { names::wildcard_dns1123_subdomain(host) } else { names::dns1123_subdomain(host) };
    invalid_all(errs, path, host, problems);
}

fn ingress_rule(errs: &mut Errors, rule: &Value, path: &Path) {
    let host = text(rule, "host");
    if !host.is_empty() {
        if host.parse::<IpAddr>().is_ok() {
            errs.push(FieldError::invalid(path.child("host"), host, "must be a DNS name, not an IP address"));
        } else {
            host_name(errs, host, &path.child("host"));
        }
    }
    let Some(http) = some(rule, "http") else { return };
    let at = path.child("http").child("paths");
    let paths = list(http, "paths");
    if paths.is_empty() {
        errs.push(FieldError::required(&at, ""));
    }
    for (i, entry) in paths.iter().enumerate() {
        ingress_path(errs, entry, &at.index(i));
    }
}

fn ingress_path(errs: &mut Errors, entry: &Value, path: &Path) {
    let target = text(entry, "path");
    let at = path.child("path");
    match some(entry, "pathType").and_then(Value::as_str) {
        None => return errs.push(FieldError::required(path.child("pathType"), "pathType must be specified")),
        Some("Exact" | "Prefix") => {
            if !target.starts_with('/') {
                errs.push(FieldError::invalid(&at, target, "must be an absolute path"));
            }
            for sequence in ["//", "/./", "/../", "%2f", "%2F"] {
                if target.contains(sequence) {
                    errs.push(FieldError::invalid(&at, target, format!("must not contain '{sequence}'")));
                }
            }
            for sequence in ["/..", "/."] {
                if target.ends_with(sequence) {
                    errs.push(FieldError::invalid(&at, target, format!("cannot end with '{sequence}'")));
                }
            }
        }
        Some("ImplementationSpecific") => {
            if !target.is_empty() && !target.starts_with('/') {
                errs.push(FieldError::invalid(&at, target, "must be an absolute path"));
            }
        }
        Some(other) => {
            let known = ["Exact", "ImplementationSpecific", "Prefix"];
            errs.push(FieldError::not_supported(path.child("pathType"), other, &known));
        }
    }
    ingress_backend(errs, entry.get("backend").unwrap_or(&Value::Null), &path.child("backend"));
}

fn ingress_backend(errs: &mut Errors, backend: &Value, path: &Path) {
    let resource = some(backend, "resource");
    let service = some(backend, "service");
    match (resource, service) {
        (Some(_), Some(_)) => {
            errs.push(FieldError::invalid(path, "", "cannot set both resource and service backends"));
        }
        (None, None) => errs.push(FieldError::required(path, "resource or service backend is required")),
        (Some(resource), None) => typed_reference(errs, resource, &path.child("resource")),
        (None, Some(service)) => {
            let at = path.child("service");
            let name = text(service, "name");
            if required(errs, service, "name", &at) {
                invalid_all(errs, &at.child("name"), name, names::dns1123_label(name));
            }

            let port = service.get("port").unwrap_or(&Value::Null);
            let name = text(port, "name");
            let number = int(port, "number").unwrap_or(0);
            let at = at.child("port");
            match (name.is_empty(), number) {
                (true, 0) => errs.push(FieldError::required(path, "port name or number is required")),
                (false, 0) => invalid_all(errs, &at.child("name"), name, names::port_name(name)),
                (true, number) => invalid_all(errs, &at.child("number"), number, names::port_number(number)),
                (false, _) => errs.push(FieldError::invalid(path, "", "cannot set both port name & port number")),
            }
        }
    }
}

fn typed_reference(errs: &mut Errors, reference: &Value, path: &Path) {
    formatted_if_set(errs, reference, "apiGroup", path, names::dns1123_subdomain);
    for key in ["kind", "name"] {
        required_formatted(errs, reference, key, path, names::path_segment);
    }
}

pub(crate) fn ingress_status(errs: &mut Errors, obj: &Value) {
    for (entry, at) in
        indexed(field(field(obj, "status"), "loadBalancer"), "ingress", &Path::new("status.loadBalancer"))
    {
        formatted_or_empty(errs, entry, "ip", &at, names::ip);
        formatted_or_empty(errs, entry, "hostname", &at, names::dns1123_subdomain);
        if text(entry, "hostname").parse::<IpAddr>().is_ok() {
            let detail = "must be a DNS name, not an IP address";
            errs.push(FieldError::invalid(at.child("hostname"), text(entry, "hostname"), detail));
        }
    }
}

pub(crate) fn ingress_class(errs: &mut Errors, obj: &Value) {
    let spec = obj.get("spec").unwrap_or(&Value::Null);
    let path = Path::new("spec");
    let controller = text(spec, "controller");
    if controller.len() > CONTROLLER_LEN_MAX {
        errs.push(FieldError::too_long(path.child("controller"), CONTROLLER_LEN_MAX));
    }
    if required(errs, spec, "controller", &path) {
        invalid_all(errs, &path.child("controller"), controller, names::domain_prefixed_path(controller));
    }

    let Some(parameters) = some(spec, "parameters") else { return };
    let at = path.child("parameters");
    typed_reference(errs, parameters, &at);
    let is_namespaced = some(parameters, "namespace").is_some();
    match text(parameters, "scope") {
        "Cluster" if is_namespaced => {
            let detail = "`parameters.scope` is set to 'Cluster'";
            errs.push(FieldError::forbidden(at.child("namespace"), detail));
        }
        "Namespace" if !is_namespaced => {
            let detail = "`parameters.scope` is set to 'Namespace'";
            errs.push(FieldError::required(at.child("namespace"), detail));
        }
        "Cluster" | "Namespace" => formatted_if_set(errs, parameters, "namespace", &at, names::dns1123_label),
        other => errs.push(FieldError::not_supported(at.child("scope"), other, &["Cluster", "Namespace"])),
    }
}

pub(crate) fn ingress_class_update(errs: &mut Errors, new: &Value, old: &Value) {
    let spec = |obj: &Value| obj.get("spec").cloned().unwrap_or(Value::Null);
    immutable(errs, &spec(new), &spec(old), "controller", &Path::new("spec"));
}

/// Validates an IPAddress's `parentRef`.
pub(crate) fn parent_reference(errs: &mut Errors, obj: &Value) {
    let path = Path::new("spec").child("parentRef");
    let Some(parent) = meta::at(obj, &["spec", "parentRef"]).filter(|parent| !parent.is_null()) else {
        errs.push(FieldError::required(path, ""));
        return;
    };
    let group = text(parent, "group");
    if !group.is_empty() {
        invalid_all(errs, &path.child("group"), group, names::dns1123_subdomain(group));
    }
    for key in ["resource", "name", "namespace"] {
        let value = text(parent, key);
        match value {
            "" if key == "namespace" => {}
            "" => errs.push(FieldError::required(path.child(key), "")),
            value => invalid_all(errs, &path.child(key), value, names::path_segment(value)),
        }
    }
}

pub(crate) fn parent_reference_update(errs: &mut Errors, new: &Value, old: &Value) {
    let spec = |obj: &Value| obj.get("spec").cloned().unwrap_or(Value::Null);
    immutable(errs, &spec(new), &spec(old), "parentRef", &Path::new("spec"));
}

/// A ServiceCIDR has one range, or one per IP family.
pub(crate) fn service_ranges(errs: &mut Errors, obj: &Value) {
    let path = Path::new("spec").child("cidrs");
    let ranges = meta::list_at(obj, &["spec", "cidrs"]);
    if ranges.is_empty() {
        errs.push(FieldError::required(path, "at least one CIDR required"));
        return;
    }
    if ranges.len() > 2 {
        let spec = obj.get("spec").cloned().unwrap_or(Value::Null);
        errs.push(FieldError::invalid(path, spec, "may only hold up to 2 values"));
        return;
    }

    for (i, range) in ranges.iter().enumerate() {
        let range = range.as_str().unwrap_or_default();
        invalid_all(errs, &path.index(i), range, names::cidr(range));
    }

    let families: Vec<bool> = ranges
        .iter()
        .filter_map(Value::as_str)
        .filter(|range| names::cidr(range).is_empty())
        .map(|range| range.contains(':'))
        .collect();
    if let [first, second] = families[..]
        && first == second
    {
        let detail = "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64";
        errs.push(FieldError::invalid(path, json!(ranges), detail));
    }
}

/// Existing ranges are immutable, but a range of the other IP family may be added.
pub(crate) fn service_ranges_update(errs: &mut Errors, new: &Value, old: &Value) {
    let path = Path::new("spec").child("cidrs");
    let ranges = meta::list_at(new, &["spec", "cidrs"]);
    let old_ranges = meta::list_at(old, &["spec", "cidrs"]);
    let is_added = old_ranges.len() == 1 && ranges.len() == 2;
    if ranges.len() != old_ranges.len() && !is_added {
        errs.push(FieldError::invalid(path, json!(ranges), IMMUTABLE));
        return;
    }
    for (i, (new_range, _)) in
        ranges.iter().zip(old_ranges).enumerate().filter(|(_, (new_range, old_range))| new_range != old_range)
    {
        errs.push(FieldError::invalid(path.index(i), new_range.clone(), IMMUTABLE));
    }
    if is_added {
        service_ranges(errs, new);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_service_cidrs() {
        let of = |ranges: &[&str]| json!({"spec": {"cidrs": ranges}});
        let fields = |errs: &Errors| errs.iter().map(|error| error.field.clone()).collect::<Vec<_>>().join(" ");
        let check = |ranges: &[&str], expect: &str| {
            let mut errs = Errors::new();
            service_ranges(&mut errs, &of(ranges));
            assert_eq!(fields(&errs), expect, "{ranges:?}");
        };
        check(&["10.0.0.0/24"], "");
        check(&["10.0.0.0/24", "fd00::/64"], "");
        check(&[], "spec.cidrs");
        check(&["10.0.0.0/24", "fd00::/64", "10.1.0.0/24"], "spec.cidrs");
        check(&["10.0.0.1/24"], "spec.cidrs[0]");
        check(&["fd00::1/64"], "spec.cidrs[0]");
        check(&["0.0.0.0/0"], "");
        check(&["10.0.0.0"], "spec.cidrs[0]");
        check(&["10.0.0.0/24", "10.1.0.0/24"], "spec.cidrs");
        let check = |old: &[&str], new: &[&str], expect: &str| {
            let mut errs = Errors::new();
            service_ranges_update(&mut errs, &of(new), &of(old));
            assert_eq!(fields(&errs), expect, "{old:?} {new:?}");
        };
        check(&["10.0.0.0/24"], &["10.0.0.0/24"], "");
        check(&["10.0.0.0/24"], &["10.0.0.0/23"], "spec.cidrs[0]");
        check(&["10.0.0.0/24"], &["10.0.0.0/24", "fd00::/64"], "");
        check(&["10.0.0.0/24"], &["10.0.0.0/24", "10.1.0.0/24"], "spec.cidrs");
        check(&["10.0.0.0/24", "fd00::/64"], &["10.0.0.0/24"], "spec.cidrs");
    }

    #[test]
    fn detects_strict_subnets() {
        assert!(is_strictly_inside("10.1.2.0/24", "10.1.0.0/16"));
        assert!(!is_strictly_inside("10.1.0.0/16", "10.1.0.0/16"));
        assert!(!is_strictly_inside("10.2.0.0/24", "10.1.0.0/16"));
        assert!(is_strictly_inside("10.2.0.0/24", "0.0.0.0/0"));
        assert!(!is_strictly_inside("fd00::/64", "10.1.0.0/16"));
    }
}
