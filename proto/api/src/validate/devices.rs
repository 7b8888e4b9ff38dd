//! Validation of ResourceClaims, ResourceClaimTemplates and DeviceClasses.
//!
//! Source: Kubernetes API reference, the kinds of `resource.k8s.io/v1`.

use super::selectors::node_selector;
use crate::cel::{ExpectedType, Type, compile_error};
use crate::common::check::{
    Errors, Path, at_most, field, formatted, formatted_if_set, formatted_or_empty, immutable, indexed, int,
    invalid_all, list, max_bytes, one_of, one_of_if_set, required, required_formatted, required_one_of, some, text,
    texts,
};
use crate::common::metadata;
use crate::field_error::FieldError;
use skiff_json::Value;
use skiff_objects::devices::USERS_MAX;
use skiff_types::meta::{self, names};
use std::collections::{HashMap, HashSet};

/// Maximum length of most lists.
pub(super) const ITEMS_MAX: usize = 32;
const ALTERNATIVES_MAX: usize = 8;
const TOLERATIONS_MAX: usize = 16;
/// Maximum size of an expression, and of a driver's JSON parameters or data.
const DOCUMENT_BYTES_MAX: usize = 10 * 1024;
pub(super) const TAINT_EFFECTS: [&str; 3] = ["NoExecute", "NoSchedule", "None"];

/// The names of a claim's requests, each with the names of its alternatives.
type Requests<'a> = HashMap<&'a str, HashSet<&'a str>>;

/// The items of a list, or none if it is too long.
pub(super) fn bounded<'a>(
    errs: &mut Errors,
    parent: &'a Value,
    key: &'a str,
    max: usize,
    at: &Path,
) -> Vec<(&'a Value, Path)> {
    at_most(errs, parent, key, at, max);
    indexed(parent, key, at).take_while(|_| list(parent, key).len() <= max).collect()
}

/// Like [`bounded`], for items with unique names.
pub(super) fn named<'a>(
    errs: &mut Errors,
    parent: &'a Value,
    key: &'a str,
    max: usize,
    at: &Path,
) -> Vec<(&'a Value, Path)> {
    let items = bounded(errs, parent, key, max, at);
    let mut seen = HashSet::new();
    for (item, at) in &items {
        formatted(errs, item, "name", at, names::dns1123_label);
        if !seen.insert(text(item, "name")) {
            errs.push(FieldError::duplicate(at, text(item, "name")));
        }
    }
    items
}

pub(super) fn driver(errs: &mut Errors, parent: &Value, at: &Path) {
    if required(errs, parent, "driver", at) {
        super::sources::driver_name(errs, text(parent, "driver"), &at.child("driver"));
    }
}

/// DNS subdomains, joined by slashes.
pub(super) fn pool_name(name: &str) -> Vec<String> {
    let too_long = (name.len() > 253).then(|| "may not be more than 253 bytes".to_owned());
    too_long.into_iter().chain(name.split('/').flat_map(names::dns1123_subdomain)).take(1).collect()
}

/// The name of an attribute or a capacity: a C identifier, optionally after a domain and a slash.
pub(super) fn attribute_name(name: &str) -> Vec<String> {
    let (domain, id) = name.split_once('/').map_or((None, name), |(domain, id)| (Some(domain), id));
    let mut problems = names::c_identifier(id);
    problems.extend(domain.into_iter().flat_map(|domain| names::dns1123_subdomain(&domain.to_lowercase())));
    if id.len() > 32 || domain.is_some_and(|domain| domain.len() > 63) {
        problems.push("may have a domain of at most 63 bytes and a name of at most 32".into());
    }
    problems
}

fn selectors(errs: &mut Errors, parent: &Value, at: &Path) {
    for (selector, at) in bounded(errs, parent, "selectors", ITEMS_MAX, at) {
        let at = at.child("cel");
        let Some(cel) = some(selector, "cel") else {
            errs.push(FieldError::required(at, ""));
            continue;
        };
        max_bytes(errs, cel, "expression", &at, DOCUMENT_BYTES_MAX);
        if text(cel, "expression").len() <= DOCUMENT_BYTES_MAX {
            required_formatted(errs, cel, "expression", &at, |expression| {
                compile_error(expression, &[("device".to_owned(), Type::Dyn)].into(), ExpectedType::Bool)
                    .into_iter()
                    .collect()
            });
        }
    }
}

/// Validates an opaque JSON object for a driver.
fn document(errs: &mut Errors, parent: &Value, key: &str, at: &Path) {
    match some(parent, key) {
        None => errs.push(FieldError::required(at.child(key), "")),
        Some(value) if !value.is_object() => {
            errs.push(FieldError::invalid_without_value(at.child(key), "must be a valid JSON object"))
        }
        Some(value) if value.to_string().len() > DOCUMENT_BYTES_MAX => {
            errs.push(FieldError::too_long(at.child(key), DOCUMENT_BYTES_MAX))
        }
        Some(_) => {}
    }
}

fn opaque(errs: &mut Errors, config: &Value, at: &Path) {
    let at = at.child("opaque");
    let Some(opaque) = some(config, "opaque") else { return errs.push(FieldError::required(at, "")) };
    driver(errs, opaque, &at);
    document(errs, opaque, "parameters", &at);
}

/// Validates a device request's class, selectors, count and tolerations.
fn device_request(errs: &mut Errors, request: &Value, at: &Path) {
    required_formatted(errs, request, "deviceClassName", at, names::dns1123_subdomain);
    selectors(errs, request, at);
    one_of_if_set(errs, request, "allocationMode", at, &["All", "ExactCount"]);

    let count = int(request, "count");
    match text(request, "allocationMode") {
        "All" if count.is_some_and(|count| count != 0) => {
            let detail = "must not be specified when allocationMode is 'All'";
            errs.push(FieldError::invalid(at.child("count"), count, detail));
        }
        "ExactCount" if count.is_some_and(|count| count <= 0) => {
            errs.push(FieldError::invalid(at.child("count"), count, "must be greater than zero"));
        }
        _ => {}
    }

    for (toleration, at) in bounded(errs, request, "tolerations", TOLERATIONS_MAX, at) {
        formatted_or_empty(errs, toleration, "key", &at, names::qualified_name);
        match text(toleration, "operator") {
            "Exists" if !text(toleration, "value").is_empty() => {
                let detail = "must be empty for operator `Exists`";
                errs.push(FieldError::invalid(at.child("value"), text(toleration, "value"), detail));
            }
            "Equal" => formatted(errs, toleration, "value", &at, names::label_value),
            _ => required_one_of(errs, toleration, "operator", &at, &["Equal", "Exists"]),
        }
        if !text(toleration, "effect").is_empty() {
            one_of(errs, toleration, "effect", &at, &TAINT_EFFECTS);
        }
    }
}

fn requests(claim: &Value) -> Requests<'_> {
    list(claim, "requests")
        .iter()
        .map(|request| (text(request, "name"), texts(list(request, "firstAvailable"), "name")))
        .collect()
}

fn request_reference(errs: &mut Errors, name: &str, known: &Requests<'_>, at: &Path) {
    let (request, alternative) = name.split_once('/').map_or((name, None), |(request, other)| (request, Some(other)));
    let is_known = known
        .get(request)
        .is_some_and(|subrequests| alternative.is_none_or(|subrequest| subrequests.contains(subrequest)));
    if !is_known {
        let detail =
            "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";
        errs.push(FieldError::invalid(at, name, detail));
    }
}

fn request_references(errs: &mut Errors, parent: &Value, known: &Requests<'_>, at: &Path) {
    let mut seen = HashSet::new();
    for (name, at) in bounded(errs, parent, "requests", ITEMS_MAX, at) {
        request_reference(errs, name.as_str().unwrap_or_default(), known, &at);
        if !seen.insert(name) {
            errs.push(FieldError::duplicate(at, name.clone()));
        }
    }
}

fn devices(errs: &mut Errors, spec: &Value, at: &Path) {
    let claim = field(spec, "devices");
    let at = at.child("devices");
    for (request, at) in named(errs, claim, "requests", ITEMS_MAX, &at) {
        let detail = "exactly one of `exactly` or `firstAvailable` is required";
        match (some(request, "exactly"), list(request, "firstAvailable")) {
            (None, []) => errs.push(FieldError::required(&at, detail)),
            (Some(_), [_, ..]) => {
                errs.push(FieldError::invalid(&at, Value::Null, format!("{detail}, but multiple fields are set")))
            }
            _ => {}
        }
        for (alternative, at) in named(errs, request, "firstAvailable", ALTERNATIVES_MAX, &at) {
            device_request(errs, alternative, &at);
        }
        if let Some(exactly) = some(request, "exactly") {
            device_request(errs, exactly, &at.child("exactly"));
        }
    }

    let known = requests(claim);
    for (constraint, at) in bounded(errs, claim, "constraints", ITEMS_MAX, &at) {
        request_references(errs, constraint, &known, &at);
        match ["matchAttribute", "distinctAttribute"].into_iter().find(|key| some(constraint, key).is_some()) {
            None => errs
                .push(FieldError::required(at, "exactly one of `matchAttribute` or `distinctAttribute` is required")),
            Some(key) => formatted(errs, constraint, key, &at, |name| {
                if name.contains('/') { attribute_name(name) } else { vec!["must include a domain".into()] }
            }),
        }
    }
    for (config, at) in bounded(errs, claim, "config", ITEMS_MAX, &at) {
        request_references(errs, config, &known, &at);
        opaque(errs, config, &at);
    }
}

pub(crate) fn claim(errs: &mut Errors, object: &Value) {
    devices(errs, field(object, "spec"), &Path::new("spec"));
}

/// An allocation may be set or cleared, but not modified.
pub(crate) fn claim_status(errs: &mut Errors, new: &Value, old: &Value) {
    let status = field(new, "status");
    let old_status = field(old, "status");
    let at = Path::new("status");
    let mut seen = HashSet::new();
    for (user, at) in bounded(errs, status, "reservedFor", USERS_MAX, &at) {
        for key in ["resource", "name", "uid"] {
            required(errs, user, key, &at);
        }
        if !seen.insert(text(user, "uid")) {
            errs.push(FieldError::duplicate(at, text(user, "uid")));
        }
    }

    match (some(status, "allocation"), some(old_status, "allocation")) {
        (None, _) if !list(status, "reservedFor").is_empty() => {
            let detail = "may not be specified when `allocated` is not set";
            errs.push(FieldError::forbidden(at.child("reservedFor"), detail));
        }
        (Some(_), Some(_)) => immutable(errs, status, old_status, "allocation", &at),
        (Some(allocated), None) => {
            allocation(errs, allocated, &requests(field(field(new, "spec"), "devices")), &at.child("allocation"))
        }
        (None, _) => {}
    }

    let allocated = allocated(new);
    let mut seen = HashSet::new();
    for (device, at) in indexed(status, "devices", &at) {
        device_status(errs, device, &at);
        if !allocated.contains(&identity(device)) {
            errs.push(FieldError::invalid(&at, identity(device).join("/"), "must be an allocated device in the claim"));
        }
        if !seen.insert(identity(device)) {
            errs.push(FieldError::duplicate(at, identity(device).join("/")));
        }
    }
}

/// The fields that identify an allocated device.
pub(crate) fn identity(device: &Value) -> [&str; 4] {
    ["driver", "pool", "device", "shareID"].map(|key| text(device, key))
}

pub(crate) fn allocated(claim: &Value) -> HashSet<[&str; 4]> {
    meta::list_at(claim, &["status", "allocation", "devices", "results"]).iter().map(identity).collect()
}

fn device_identity(errs: &mut Errors, device: &Value, at: &Path) {
    driver(errs, device, at);
    required_formatted(errs, device, "pool", at, pool_name);
    formatted(errs, device, "device", at, names::dns1123_label);
    formatted_if_set(errs, device, "shareID", at, |id| {
        let is_uuid = id.split('-').map(str::len).eq([8, 4, 4, 4, 12])
            && id.chars().all(|character| matches!(character, '0'..='9' | 'a'..='f' | '-'));
        if is_uuid { Vec::new() } else { vec!["must be a UUID in lower case".into()] }
    });
}

fn allocation(errs: &mut Errors, allocation: &Value, known: &Requests<'_>, path: &Path) {
    let devices = field(allocation, "devices");
    let at = path.child("devices");
    for (result, at) in bounded(errs, devices, "results", ITEMS_MAX, &at) {
        request_reference(errs, text(result, "request"), known, &at.child("request"));
        device_identity(errs, result, &at);
    }
    for (config, at) in indexed(devices, "config", &at) {
        required_one_of(errs, config, "source", &at, &["FromClaim", "FromClass"]);
        request_references(errs, config, known, &at);
        opaque(errs, config, &at);
    }
    if let Some(selector) = some(allocation, "nodeSelector") {
        node_selector(errs, selector, &path.child("nodeSelector"));
    }
}

fn device_status(errs: &mut Errors, device: &Value, at: &Path) {
    device_identity(errs, device, at);
    at_most(errs, device, "conditions", at, 8);
    super::conditions::standard(errs, device, at);
    if some(device, "data").is_some() {
        document(errs, device, "data", at);
    }
    let network = field(device, "networkData");
    let at = at.child("networkData");
    let mut seen = HashSet::new();
    max_bytes(errs, network, "interfaceName", &at, 256);
    max_bytes(errs, network, "hardwareAddress", &at, 128);
    for (ip, at) in bounded(errs, network, "ips", 16, &at) {
        invalid_all(errs, &at, ip.clone(), names::interface_address(ip.as_str().unwrap_or_default()));
        if !seen.insert(ip) {
            errs.push(FieldError::duplicate(at, ip.clone()));
        }
    }
}

pub(crate) fn template(errs: &mut Errors, object: &Value) {
    let spec = field(object, "spec");
    let at = Path::new("spec");
    metadata::of_template(errs, spec, &at);
    devices(errs, field(spec, "spec"), &at.child("spec"));
}

pub(crate) fn class(errs: &mut Errors, object: &Value) {
    let spec = field(object, "spec");
    let at = Path::new("spec");
    selectors(errs, spec, &at);
    for (config, at) in bounded(errs, spec, "config", ITEMS_MAX, &at) {
        opaque(errs, config, &at);
    }
    formatted_if_set(errs, spec, "extendedResourceName", &at, |name| {
        if super::pod::resources::is_extended(name) {
            Vec::new()
        } else {
            vec!["must be a valid extended resource name".into()]
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    fn check(rule: fn(&mut Errors, &Value), object: Value, expect: &[&str]) {
        let mut errs = Errors::new();
        rule(&mut errs, &object);
        let found: Vec<String> = errs.iter().map(ToString::to_string).collect();
        let fits = found.len() == expect.len() && found.iter().zip(expect).all(|(found, part)| found.contains(part));
        assert!(fits, "{object}: {found:?}");
    }

    #[test]
    fn claims() {
        let of = |devices: Value| json!({"spec": {"devices": devices}});
        let exactly = |one: Value| of(json!({"requests": [{"name": "a", "exactly": one}]}));
        check(claim, of(json!({})), &[]);
        check(claim, exactly(json!({"deviceClassName": "gpu", "allocationMode": "ExactCount", "count": 1})), &[]);
        check(claim, exactly(json!({})), &["exactly.deviceClassName: Required value"]);
        check(
            claim,
            exactly(json!({"deviceClassName": "g", "allocationMode": "ExactCount", "count": 0})),
            &["greater than zero"],
        );
        check(
            claim,
            exactly(json!({"deviceClassName": "g", "allocationMode": "All", "count": 2})),
            &["must not be specified"],
        );
        check(
            claim,
            exactly(json!({"deviceClassName": "g", "selectors": [{}]})),
            &["selectors[0].cel: Required value"],
        );
        check(claim, of(json!({"requests": [{"name": "a"}]})), &["exactly one of `exactly` or `firstAvailable`"]);
        let first = json!({"name": "b", "deviceClassName": "g"});
        let requests = json!([{"name": "a", "firstAvailable": [first]}]);
        check(
            claim,
            of(json!({"requests": requests, "constraints": [{"requests": ["a", "a/b"], "matchAttribute": "a.b/c"}]})),
            &[],
        );
        check(
            claim,
            of(json!({"requests": requests, "constraints": [{"requests": ["a/c"], "matchAttribute": "a.b/c"}]})),
            &["requests[0]: Invalid value: \"a/c\""],
        );
    }
}
