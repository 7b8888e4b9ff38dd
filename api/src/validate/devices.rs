//! What is wrong with claims of devices, their classes, and the slices in which drivers offer devices.
//!
//! Source: Kubernetes API reference, the kinds of `resource.k8s.io/v1`. What a selector's expression says of a device is not looked at before a device is chosen.

use super::check::{Errors, Path, immutable, int, invalid_all, list, one_of_if_set, required, some, text};
use super::error::FieldError;
use super::selectors::node_selector;
use super::sources::driver_name;
use crate::devices::USERS_MAX;
use crate::meta::names;
use serde_json::Value;
use std::collections::HashSet;

/// The longest lists.
const ITEMS_MAX: usize = 32;
const ALTERNATIVES_MAX: usize = 8;
const DEVICES_MAX: usize = 128;
const EXPRESSION_BYTES_MAX: usize = 10 * 1024;

/// At most so many, each with a name of its own.
fn named<'a>(errs: &mut Errors, of: &'a Value, key: &str, max: usize, at: &Path) -> Vec<(&'a Value, Path)> {
    let (items, at, mut seen) = (list(of, key), at.child(key), HashSet::new());
    if items.len() > max {
        errs.push(FieldError::too_many(&at, items.len(), max));
    }
    let each = items.iter().enumerate().map(|(i, item)| (item, at.index(i)));
    let each: Vec<_> = each.collect();
    for (item, at) in &each {
        let name = text(item, "name");
        invalid_all(errs, &at.child("name"), name, names::dns1123_label(name));
        if !seen.insert(name) {
            errs.push(FieldError::duplicate(at, name));
        }
    }
    each
}

fn selectors(errs: &mut Errors, of: &Value, at: &Path) {
    let (selectors, at) = (list(of, "selectors"), at.child("selectors"));
    if selectors.len() > ITEMS_MAX {
        errs.push(FieldError::too_many(&at, selectors.len(), ITEMS_MAX));
    }
    for (i, selector) in selectors.iter().enumerate() {
        let at = at.index(i).child("cel");
        let Some(cel) = some(selector, "cel") else {
            errs.push(FieldError::required(at, ""));
            continue;
        };
        if required(errs, cel, "expression", &at) && text(cel, "expression").len() > EXPRESSION_BYTES_MAX {
            errs.push(FieldError::too_long(at.child("expression"), EXPRESSION_BYTES_MAX));
        }
    }
}

fn configurations(errs: &mut Errors, of: &Value, at: &Path) {
    for (i, config) in list(of, "config").iter().enumerate() {
        let at = at.child("config").index(i).child("opaque");
        match some(config, "opaque") {
            None => errs.push(FieldError::required(at, "")),
            Some(opaque) => {
                if required(errs, opaque, "driver", &at) {
                    driver_name(errs, text(opaque, "driver"), &at.child("driver"));
                }
                if some(opaque, "parameters").is_none_or(|parameters| !parameters.is_object()) {
                    errs.push(FieldError::required(at.child("parameters"), ""));
                }
            }
        }
    }
}

/// How many devices of which class.
fn wanted(errs: &mut Errors, request: &Value, at: &Path) {
    if required(errs, request, "deviceClassName", at) {
        let class = text(request, "deviceClassName");
        invalid_all(errs, &at.child("deviceClassName"), class, names::dns1123_subdomain(class));
    }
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
}

fn devices(errs: &mut Errors, spec: &Value, at: &Path) {
    let (claim, at) = (spec.get("devices").unwrap_or(&Value::Null), at.child("devices"));
    let mut known = HashSet::new();
    for (request, at) in named(errs, claim, "requests", ITEMS_MAX, &at) {
        known.insert(text(request, "name").to_owned());
        match (some(request, "exactly"), list(request, "firstAvailable")) {
            (None, []) => {
                errs.push(FieldError::required(&at, "exactly one of `exactly` or `firstAvailable` is required"))
            }
            (Some(exactly), []) => wanted(errs, exactly, &at.child("exactly")),
            (None, _) => {
                for (alternative, at) in named(errs, request, "firstAvailable", ALTERNATIVES_MAX, &at) {
                    known.insert(format!("{}/{}", text(request, "name"), text(alternative, "name")));
                    wanted(errs, alternative, &at);
                }
            }
            (Some(_), _) => {
                let detail = "exactly one of `exactly` or `firstAvailable` is required, but multiple fields are set";
                errs.push(FieldError::invalid(&at, Value::Null, detail));
            }
        }
    }
    for key in ["constraints", "config"] {
        for (i, one) in list(claim, key).iter().enumerate() {
            for (j, name) in list(one, "requests").iter().enumerate() {
                let name = name.as_str().unwrap_or_default();
                if !known.contains(name) {
                    let detail = "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";
                    errs.push(FieldError::invalid(at.child(key).index(i).child("requests").index(j), name, detail));
                }
            }
        }
    }
    configurations(errs, claim, &at);
}

pub(crate) fn claim(errs: &mut Errors, object: &Value) {
    devices(errs, object.get("spec").unwrap_or(&Value::Null), &Path::new("spec"));
}

/// Devices are given and taken back, never exchanged under who uses them.
pub(crate) fn claim_status(errs: &mut Errors, new: &Value, old: &Value) {
    let (new, old, at) = (&new["status"], &old["status"], Path::new("status"));
    let users = list(new, "reservedFor").len();
    if users > USERS_MAX {
        errs.push(FieldError::too_many(at.child("reservedFor"), users, USERS_MAX));
    }
    match (some(new, "allocation"), some(old, "allocation")) {
        (None, _) if users > 0 => errs
            .push(FieldError::forbidden(at.child("reservedFor"), "may not be specified when `allocated` is not set")),
        (Some(_), Some(_)) => immutable(errs, new, old, "allocation", &at),
        _ => {}
    }
}

pub(crate) fn template(errs: &mut Errors, object: &Value) {
    let spec = object.get("spec").and_then(|spec| spec.get("spec")).unwrap_or(&Value::Null);
    devices(errs, spec, &Path::new("spec").child("spec"));
}

pub(crate) fn class(errs: &mut Errors, object: &Value) {
    let (spec, at) = (object.get("spec").unwrap_or(&Value::Null), Path::new("spec"));
    selectors(errs, spec, &at);
    configurations(errs, spec, &at);
}

pub(crate) fn slice(errs: &mut Errors, object: &Value) {
    let (spec, at) = (object.get("spec").unwrap_or(&Value::Null), Path::new("spec"));
    if required(errs, spec, "driver", &at) {
        driver_name(errs, text(spec, "driver"), &at.child("driver"));
    }
    let (pool, of_pool) = (spec.get("pool").unwrap_or(&Value::Null), at.child("pool"));
    required(errs, pool, "name", &of_pool);
    let (generation, slices) = (int(pool, "generation").unwrap_or(0), int(pool, "resourceSliceCount").unwrap_or(0));
    if generation < 0 {
        errs.push(FieldError::invalid(
            of_pool.child("generation"),
            generation,
            "must be greater than or equal to zero",
        ));
    }
    if slices <= 0 {
        errs.push(FieldError::invalid(of_pool.child("resourceSliceCount"), slices, "must be greater than zero"));
    }
    let is_set = |key: &&str| some(spec, key).is_some_and(|value| *value != false && *value != "");
    let ways = ["nodeName", "nodeSelector", "allNodes", "perDeviceNodeSelection"];
    let detail = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    match ways.iter().filter(|key| is_set(key)).count() {
        0 => errs.push(FieldError::required(&at, detail)),
        1 => {}
        _ => errs.push(FieldError::invalid(&at, Value::Null, format!("{detail}, but multiple fields are set"))),
    }
    if let Some(selector) = some(spec, "nodeSelector") {
        node_selector(errs, selector, &at.child("nodeSelector"));
    }
    named(errs, spec, "devices", DEVICES_MAX, &at);
}

pub(crate) fn slice_change(errs: &mut Errors, new: &Value, old: &Value) {
    let spec = |object: &Value| object.get("spec").cloned().unwrap_or_default();
    let (new, old, at) = (spec(new), spec(old), Path::new("spec"));
    for key in ["driver", "nodeName"] {
        immutable(errs, &new, &old, key, &at);
    }
    immutable(errs, &new["pool"], &old["pool"], "name", &at.child("pool"));
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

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
        check(claim, of(json!({"requests": requests, "constraints": [{"requests": ["a", "a/b"]}]})), &[]);
        check(
            claim,
            of(json!({"requests": requests, "constraints": [{"requests": ["a/c"]}]})),
            &["requests[0]: Invalid value: \"a/c\""],
        );
    }

    #[test]
    fn slices() {
        let of = |change: Value| {
            let mut spec =
                json!({"driver": "d.example.com", "pool": {"name": "p", "resourceSliceCount": 1}, "nodeName": "n"});
            spec.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
            json!({"spec": spec})
        };
        check(slice, of(json!({"devices": [{"name": "a"}, {"name": "b"}]})), &[]);
        check(slice, of(json!({"devices": [{"name": "a"}, {"name": "a"}]})), &["devices[1]: Duplicate value"]);
        check(slice, of(json!({"allNodes": true})), &["but multiple fields are set"]);
        check(slice, of(json!({"nodeName": null})), &["spec: Required value: exactly one of"]);
        check(slice, of(json!({"pool": {"name": "p"}})), &["resourceSliceCount: Invalid value: 0"]);
    }
}
