//! ResourceSlice validation. Source: Kubernetes API reference, `ResourceSlice`.

use super::devices::{ITEMS_MAX, TAINT_EFFECTS, attribute_name, bounded, driver, named, pool_name};
use super::selectors::node_selector;
use crate::common::check::{
    Errors, Path, entries, field, flag, formatted, formatted_if_set, formatted_or_empty, immutable, indexed, int,
    invalid_all, list, max_bytes, non_negative, required_formatted, required_one_of, some,
};
use crate::field_error::FieldError;
use skiff_json::Value;
use skiff_types::meta::names;
use std::collections::HashSet;

const DEVICES_MAX: usize = 128;
const TAINTS_MAX: usize = 16;
const BINDING_CONDITIONS_MAX: usize = 4;
const VALUE_BYTES_MAX: usize = 64;
const NODE_FIELDS: [&str; 4] = ["nodeName", "nodeSelector", "allNodes", "perDeviceNodeSelection"];

pub(crate) fn slice(errors: &mut Errors, object: &Value) {
    let spec = field(object, "spec");
    let path = Path::new("spec");
    driver(errors, spec, &path);

    let pool = field(spec, "pool");
    let pool_path = path.child("pool");
    required_formatted(errors, pool, "name", &pool_path, pool_name);
    non_negative(errors, pool, "generation", &pool_path);
    let slice_count = int(pool, "resourceSliceCount").unwrap_or(0);
    if slice_count <= 0 {
        errors.push(FieldError::invalid(
            pool_path.child("resourceSliceCount"),
            slice_count,
            "must be greater than zero",
        ));
    }

    nodes(errors, spec, &NODE_FIELDS, &path);
    if some(spec, "nodeSelector").is_some_and(|selector| list(selector, "nodeSelectorTerms").len() > 1) {
        let detail = "needs one term, and no more";
        errors.push(FieldError::invalid_without_value(path.child("nodeSelector.nodeSelectorTerms"), detail));
    }

    for (entry, entry_path) in named(errors, spec, "devices", DEVICES_MAX, &path) {
        if flag(spec, "perDeviceNodeSelection") {
            nodes(errors, entry, &NODE_FIELDS[..3], &entry_path);
        } else if NODE_FIELDS.iter().any(|key| some(entry, key).is_some()) {
            let detail =
                "`nodeName`, `nodeSelector` and `allNodes` can only be set if `perDeviceNodeSelection` is true";
            errors.push(FieldError::invalid(&entry_path, Value::Null, detail));
        }
        device(errors, entry, &entry_path);
    }
    for (set, set_path) in named(errors, spec, "sharedCounters", ITEMS_MAX, &path) {
        counters(errors, set, &set_path);
    }
}

/// Exactly one of `keys` must select the nodes that can use the devices.
fn nodes(errors: &mut Errors, parent: &Value, keys: &[&str], path: &Path) {
    let mut count = 0;
    for (key, value) in keys.iter().filter_map(|key| Some((key, some(parent, key)?))) {
        if *value == false || *value == "" {
            errors.push(FieldError::invalid(
                path.child(key),
                value.clone(),
                "must be unset rather than false or empty",
            ));
        } else {
            count += 1;
        }
    }

    let detail = || format!("exactly one of `{}` is required", keys.join("`, `"));
    match count {
        0 => errors.push(FieldError::required(path, detail())),
        1 => {}
        _ => errors.push(FieldError::invalid(path, Value::Null, format!("{}; remove the others", detail()))),
    }

    formatted_or_empty(errors, parent, "nodeName", path, names::dns1123_subdomain);
    if let Some(selector) = some(parent, "nodeSelector") {
        node_selector(errors, selector, &path.child("nodeSelector"));
    }
}

/// The path of a map entry. A key that is too long is shortened, as upstream does.
fn entry_path(path: &Path, key: &str, max: usize) -> Path {
    let head = (max - 2) / 2;
    let tail = (max - 3) / 2;
    match key.get(..head).zip(key.get(key.len().saturating_sub(tail)..)) {
        Some((head, tail)) if key.len() > max => path.key(&format!("{head}...{tail}")),
        _ => path.key(key),
    }
}

fn device(errors: &mut Errors, device: &Value, path: &Path) {
    const NAME_BYTES_MAX: usize = 63 + 1 + 32;
    for key in ["attributes", "capacity"] {
        for (name, value) in entries(device, key) {
            let name_path = entry_path(&path.child(key), name, NAME_BYTES_MAX);
            invalid_all(errors, &name_path, name, attribute_name(name));
            if key == "attributes" {
                attribute(errors, value, &name_path);
            } else if some(value, "requestPolicy").is_some() && !flag(device, "allowMultipleAllocations") {
                errors.push(FieldError::forbidden(
                    name_path.child("requestPolicy"),
                    "allowMultipleAllocations must be true",
                ));
            }
        }
    }

    let count = entries(device, "attributes").count() + entries(device, "capacity").count();
    if count > ITEMS_MAX {
        let detail = format!("attributes and capacities together are limited to {ITEMS_MAX}");
        errors.push(FieldError::invalid(path, count, detail));
    }

    for (taint, taint_path) in bounded(errors, device, "taints", TAINTS_MAX, path) {
        formatted(errors, taint, "key", &taint_path, names::qualified_name);
        formatted(errors, taint, "value", &taint_path, names::label_value);
        required_one_of(errors, taint, "effect", &taint_path, &TAINT_EFFECTS);
    }
    for (consumption, consumption_path) in indexed(device, "consumesCounters", path) {
        required_formatted(errors, consumption, "counterSet", &consumption_path, names::dns1123_label);
        counters(errors, consumption, &consumption_path);
    }

    let mut seen = HashSet::new();
    for (key, counterpart) in
        [("bindingConditions", "bindingFailureConditions"), ("bindingFailureConditions", "bindingConditions")]
    {
        for (kind, kind_path) in bounded(errors, device, key, BINDING_CONDITIONS_MAX, path) {
            invalid_all(errors, &kind_path, kind.clone(), names::qualified_name(kind.as_str().unwrap_or_default()));
            if !seen.insert(kind) {
                errors.push(FieldError::duplicate(kind_path, kind.clone()));
            }
        }
        if list(device, key).is_empty() && !list(device, counterpart).is_empty() {
            errors.push(FieldError::required(path.child(key), format!("{key} are required to use {counterpart}")));
        }
    }
}

fn attribute(errors: &mut Errors, attribute: &Value, path: &Path) {
    if attribute.as_object().is_none_or(|values| values.len() != 1) {
        errors.push(FieldError::invalid(path, attribute.clone(), "needs one value, and no more"));
    }
    for key in ["string", "version"] {
        max_bytes(errors, attribute, key, path, VALUE_BYTES_MAX);
    }
    formatted_if_set(errors, attribute, "version", path, |version| {
        if crate::cel::is_version(version) {
            Vec::new()
        } else {
            vec!["must be a semantic version, such as 1.2.3".into()]
        }
    });
}

fn counters(errors: &mut Errors, parent: &Value, path: &Path) {
    if entries(parent, "counters").next().is_none() {
        errors.push(FieldError::required(path.child("counters"), ""));
    }
    for (name, _) in entries(parent, "counters") {
        invalid_all(errors, &entry_path(&path.child("counters"), name, 63), name, names::dns1123_label(name));
    }
}

pub(crate) fn slice_change(errors: &mut Errors, new: &Value, old: &Value) {
    let spec = |object: &Value| object.get("spec").cloned().unwrap_or_default();
    let new = spec(new);
    let old = spec(old);
    let path = Path::new("spec");
    for key in ["driver", "nodeName"] {
        immutable(errors, &new, &old, key, &path);
    }
    immutable(errors, &new["pool"], &old["pool"], "name", &path.child("pool"));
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
    fn validates_resource_slices() {
        let slice_with = |change: Value| {
            let mut spec =
                json!({"driver": "d.example.com", "pool": {"name": "p", "resourceSliceCount": 1}, "nodeName": "n"});
            spec.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
            json!({"spec": spec})
        };

        check(slice, slice_with(json!({"devices": [{"name": "a"}, {"name": "b"}]})), &[]);
        check(slice, slice_with(json!({"devices": [{"name": "a"}, {"name": "a"}]})), &["devices[1]: Duplicate value"]);
        check(slice, slice_with(json!({"allNodes": true})), &["remove the others"]);
        check(slice, slice_with(json!({"nodeName": null})), &["spec: Required value: exactly one of"]);
        check(slice, slice_with(json!({"pool": {"name": "p"}})), &["resourceSliceCount: Invalid value: 0"]);
    }
}
