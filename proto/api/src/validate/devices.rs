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
    errors: &mut Errors,
    parent: &'a Value,
    key: &'a str,
    max: usize,
    path: &Path,
) -> Vec<(&'a Value, Path)> {
    at_most(errors, parent, key, path, max);
    indexed(parent, key, path).take_while(|_| list(parent, key).len() <= max).collect()
}

/// Like [`bounded`], for items with unique names.
pub(super) fn named<'a>(
    errors: &mut Errors,
    parent: &'a Value,
    key: &'a str,
    max: usize,
    path: &Path,
) -> Vec<(&'a Value, Path)> {
    let items = bounded(errors, parent, key, max, path);
    let mut seen = HashSet::new();
    for (item, item_path) in &items {
        formatted(errors, item, "name", item_path, names::dns1123_label);
        if !seen.insert(text(item, "name")) {
            errors.push(FieldError::duplicate(item_path, text(item, "name")));
        }
    }
    items
}

pub(super) fn driver(errors: &mut Errors, parent: &Value, path: &Path) {
    if required(errors, parent, "driver", path) {
        super::sources::driver_name(errors, text(parent, "driver"), &path.child("driver"));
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

fn selectors(errors: &mut Errors, parent: &Value, path: &Path) {
    for (selector, selector_path) in bounded(errors, parent, "selectors", ITEMS_MAX, path) {
        let cel_path = selector_path.child("cel");
        let Some(cel) = some(selector, "cel") else {
            errors.push(FieldError::required(cel_path, ""));
            continue;
        };
        max_bytes(errors, cel, "expression", &cel_path, DOCUMENT_BYTES_MAX);
        if text(cel, "expression").len() <= DOCUMENT_BYTES_MAX {
            required_formatted(errors, cel, "expression", &cel_path, |expression| {
                compile_error(expression, &[("device".to_owned(), Type::Dyn)].into(), ExpectedType::Bool)
                    .into_iter()
                    .collect()
            });
        }
    }
}

/// Validates an opaque JSON object for a driver.
fn document(errors: &mut Errors, parent: &Value, key: &str, path: &Path) {
    match some(parent, key) {
        None => errors.push(FieldError::required(path.child(key), "")),
        Some(value) if !value.is_object() => {
            errors.push(FieldError::invalid_without_value(path.child(key), "is not a JSON object"))
        }
        Some(value) if value.to_string().len() > DOCUMENT_BYTES_MAX => {
            errors.push(FieldError::too_long(path.child(key), DOCUMENT_BYTES_MAX))
        }
        Some(_) => {}
    }
}

fn opaque(errors: &mut Errors, config: &Value, path: &Path) {
    let opaque_path = path.child("opaque");
    let Some(opaque) = some(config, "opaque") else { return errors.push(FieldError::required(opaque_path, "")) };
    driver(errors, opaque, &opaque_path);
    document(errors, opaque, "parameters", &opaque_path);
}

/// Validates a device request's class, selectors, count and tolerations.
fn device_request(errors: &mut Errors, request: &Value, path: &Path) {
    required_formatted(errors, request, "deviceClassName", path, names::dns1123_subdomain);
    selectors(errors, request, path);
    one_of_if_set(errors, request, "allocationMode", path, &["All", "ExactCount"]);

    let count = int(request, "count");
    match text(request, "allocationMode") {
        "All" if count.is_some_and(|count| count != 0) => {
            let detail = "must not be specified when allocationMode is 'All'";
            errors.push(FieldError::invalid(path.child("count"), count, detail));
        }
        "ExactCount" if count.is_some_and(|count| count <= 0) => {
            errors.push(FieldError::invalid(path.child("count"), count, "must be greater than zero"));
        }
        _ => {}
    }

    for (toleration, toleration_path) in bounded(errors, request, "tolerations", TOLERATIONS_MAX, path) {
        formatted_or_empty(errors, toleration, "key", &toleration_path, names::qualified_name);
        match text(toleration, "operator") {
            "Exists" if !text(toleration, "value").is_empty() => {
                let detail = "the operator `Exists` takes no value";
                errors.push(FieldError::invalid(toleration_path.child("value"), text(toleration, "value"), detail));
            }
            "Equal" => formatted(errors, toleration, "value", &toleration_path, names::label_value),
            _ => required_one_of(errors, toleration, "operator", &toleration_path, &["Equal", "Exists"]),
        }
        if !text(toleration, "effect").is_empty() {
            one_of(errors, toleration, "effect", &toleration_path, &TAINT_EFFECTS);
        }
    }
}

fn requests(claim: &Value) -> Requests<'_> {
    list(claim, "requests")
        .iter()
        .map(|request| (text(request, "name"), texts(list(request, "firstAvailable"), "name")))
        .collect()
}

fn request_reference(errors: &mut Errors, name: &str, claim_requests: &Requests<'_>, path: &Path) {
    let (request, alternative) = name.split_once('/').map_or((name, None), |(request, other)| (request, Some(other)));
    let is_known = claim_requests
        .get(request)
        .is_some_and(|subrequests| alternative.is_none_or(|subrequest| subrequests.contains(subrequest)));
    if !is_known {
        let detail = "must name one of the claim's requests, as REQUEST or REQUEST/SUBREQUEST";
        errors.push(FieldError::invalid(path, name, detail));
    }
}

fn request_references(errors: &mut Errors, parent: &Value, claim_requests: &Requests<'_>, path: &Path) {
    let mut seen = HashSet::new();
    for (name, name_path) in bounded(errors, parent, "requests", ITEMS_MAX, path) {
        request_reference(errors, name.as_str().unwrap_or_default(), claim_requests, &name_path);
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(name_path, name.clone()));
        }
    }
}

fn devices(errors: &mut Errors, spec: &Value, path: &Path) {
    let claim = field(spec, "devices");
    let devices_path = path.child("devices");
    for (request, request_path) in named(errors, claim, "requests", ITEMS_MAX, &devices_path) {
        let detail = "set `exactly` or `firstAvailable`";
        match (some(request, "exactly"), list(request, "firstAvailable")) {
            (None, []) => errors.push(FieldError::required(&request_path, detail)),
            (Some(_), [_, ..]) => {
                errors.push(FieldError::invalid(&request_path, Value::Null, format!("{detail}, not both")))
            }
            _ => {}
        }
        for (alternative, alternative_path) in named(errors, request, "firstAvailable", ALTERNATIVES_MAX, &request_path)
        {
            device_request(errors, alternative, &alternative_path);
        }
        if let Some(exactly) = some(request, "exactly") {
            device_request(errors, exactly, &request_path.child("exactly"));
        }
    }

    let claim_requests = requests(claim);
    for (constraint, constraint_path) in bounded(errors, claim, "constraints", ITEMS_MAX, &devices_path) {
        request_references(errors, constraint, &claim_requests, &constraint_path);
        match ["matchAttribute", "distinctAttribute"].into_iter().find(|key| some(constraint, key).is_some()) {
            None => errors.push(FieldError::required(
                constraint_path,
                "exactly one of `matchAttribute` or `distinctAttribute` is required",
            )),
            Some(key) => formatted(errors, constraint, key, &constraint_path, |name| {
                if name.contains('/') { attribute_name(name) } else { vec!["must include a domain".into()] }
            }),
        }
    }
    for (config, config_path) in bounded(errors, claim, "config", ITEMS_MAX, &devices_path) {
        request_references(errors, config, &claim_requests, &config_path);
        opaque(errors, config, &config_path);
    }
}

pub(crate) fn claim(errors: &mut Errors, object: &Value) {
    devices(errors, field(object, "spec"), &Path::new("spec"));
}

/// An allocation may be set or cleared, but not modified.
pub(crate) fn claim_status(errors: &mut Errors, new: &Value, old: &Value) {
    let status = field(new, "status");
    let old_status = field(old, "status");
    let path = Path::new("status");
    let mut seen = HashSet::new();
    for (consumer, consumer_path) in bounded(errors, status, "reservedFor", USERS_MAX, &path) {
        for key in ["resource", "name", "uid"] {
            required(errors, consumer, key, &consumer_path);
        }
        if !seen.insert(text(consumer, "uid")) {
            errors.push(FieldError::duplicate(consumer_path, text(consumer, "uid")));
        }
    }

    match (some(status, "allocation"), some(old_status, "allocation")) {
        (None, _) if !list(status, "reservedFor").is_empty() => {
            let detail = "applies only to an allocated claim";
            errors.push(FieldError::forbidden(path.child("reservedFor"), detail));
        }
        (Some(_), Some(_)) => immutable(errors, status, old_status, "allocation", &path),
        (Some(allocated), None) => {
            allocation(errors, allocated, &requests(field(field(new, "spec"), "devices")), &path.child("allocation"))
        }
        (None, _) => {}
    }

    let allocated = allocated(new);
    let mut seen = HashSet::new();
    for (device, device_path) in indexed(status, "devices", &path) {
        device_status(errors, device, &device_path);
        if !allocated.contains(&identity(device)) {
            errors.push(FieldError::invalid(
                &device_path,
                identity(device).join("/"),
                "this device is not allocated to the claim",
            ));
        }
        if !seen.insert(identity(device)) {
            errors.push(FieldError::duplicate(device_path, identity(device).join("/")));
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

fn device_identity(errors: &mut Errors, device: &Value, path: &Path) {
    driver(errors, device, path);
    required_formatted(errors, device, "pool", path, pool_name);
    formatted(errors, device, "device", path, names::dns1123_label);
    formatted_if_set(errors, device, "shareID", path, |id| {
        let is_uuid = id.split('-').map(str::len).eq([8, 4, 4, 4, 12])
            && id.chars().all(|character| matches!(character, '0'..='9' | 'a'..='f' | '-'));
        if is_uuid { Vec::new() } else { vec!["must be a UUID in lower case".into()] }
    });
}

fn allocation(errors: &mut Errors, allocation: &Value, claim_requests: &Requests<'_>, path: &Path) {
    let devices = field(allocation, "devices");
    let devices_path = path.child("devices");
    for (result, result_path) in bounded(errors, devices, "results", ITEMS_MAX, &devices_path) {
        request_reference(errors, text(result, "request"), claim_requests, &result_path.child("request"));
        device_identity(errors, result, &result_path);
    }
    for (config, config_path) in indexed(devices, "config", &devices_path) {
        required_one_of(errors, config, "source", &config_path, &["FromClaim", "FromClass"]);
        request_references(errors, config, claim_requests, &config_path);
        opaque(errors, config, &config_path);
    }

    if let Some(selector) = some(allocation, "nodeSelector") {
        node_selector(errors, selector, &path.child("nodeSelector"));
    }
}

fn device_status(errors: &mut Errors, device: &Value, path: &Path) {
    device_identity(errors, device, path);
    at_most(errors, device, "conditions", path, 8);
    super::conditions::standard(errors, device, path);
    if some(device, "data").is_some() {
        document(errors, device, "data", path);
    }

    let network = field(device, "networkData");
    let network_data_path = path.child("networkData");
    let mut seen = HashSet::new();
    max_bytes(errors, network, "interfaceName", &network_data_path, 256);
    max_bytes(errors, network, "hardwareAddress", &network_data_path, 128);
    for (ip, ip_path) in bounded(errors, network, "ips", 16, &network_data_path) {
        invalid_all(errors, &ip_path, ip.clone(), names::interface_address(ip.as_str().unwrap_or_default()));
        if !seen.insert(ip) {
            errors.push(FieldError::duplicate(ip_path, ip.clone()));
        }
    }
}

pub(crate) fn template(errors: &mut Errors, object: &Value) {
    let spec = field(object, "spec");
    let path = Path::new("spec");
    metadata::of_template(errors, spec, &path);
    devices(errors, field(spec, "spec"), &path.child("spec"));
}

pub(crate) fn class(errors: &mut Errors, object: &Value) {
    let spec = field(object, "spec");
    let path = Path::new("spec");
    selectors(errors, spec, &path);
    for (config, config_path) in bounded(errors, spec, "config", ITEMS_MAX, &path) {
        opaque(errors, config, &config_path);
    }

    formatted_if_set(errors, spec, "extendedResourceName", &path, |name| {
        if super::pod::resources::is_extended(name) {
            Vec::new()
        } else {
            vec!["must name an extended resource, such as example.com/gpu".into()]
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    fn check(rule: fn(&mut Errors, &Value), object: Value, expected: &[&str]) {
        let mut errors = Errors::new();
        rule(&mut errors, &object);
        let found: Vec<String> = errors.iter().map(ToString::to_string).collect();
        let is_match =
            found.len() == expected.len() && found.iter().zip(expected).all(|(found, part)| found.contains(part));

        assert!(is_match, "{object}: {found:?}");
    }

    #[test]
    fn validates_resource_claims() {
        let claim_with = |devices: Value| json!({"spec": {"devices": devices}});
        let exactly = |request: Value| claim_with(json!({"requests": [{"name": "a", "exactly": request}]}));
        check(claim, claim_with(json!({})), &[]);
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
        check(claim, claim_with(json!({"requests": [{"name": "a"}]})), &["set `exactly` or `firstAvailable`"]);

        let first = json!({"name": "b", "deviceClassName": "g"});
        let requests = json!([{"name": "a", "firstAvailable": [first]}]);
        check(
            claim,
            claim_with(
                json!({"requests": requests, "constraints": [{"requests": ["a", "a/b"], "matchAttribute": "a.b/c"}]}),
            ),
            &[],
        );
        check(
            claim,
            claim_with(
                json!({"requests": requests, "constraints": [{"requests": ["a/c"], "matchAttribute": "a.b/c"}]}),
            ),
            &["requests[0]: Invalid value: \"a/c\""],
        );
    }
}
