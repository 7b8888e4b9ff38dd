//! Validation of CSI objects.
//!
//! Source: Kubernetes API reference, `CSIDriver`, `CSINode`, `CSIStorageCapacity`, `VolumeAttachment`,
//! `VolumeAttributesClass`.

use super::selectors::label_selector;
use super::sources::driver_name;
use crate::common::check::{
    self, Errors, IMMUTABLE, Path, field, formatted_if_set, immutable, in_range, int, invalid_all, list, max_bytes,
    one_of_if_set, required, shown, some, text,
};
use crate::field_error::FieldError;
use skiff_json::Value;
use skiff_types::meta::{self, names};
use skiff_types::quantity::Quantity;
use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};

/// Allowed lifetime of a token that a driver requests, in seconds.
const TOKEN_SECONDS: std::ops::RangeInclusive<i64> = 600..=1 << 32;
const NODE_ID_BYTES_MAX: usize = 256;

fn spec(object: &Value) -> (&Value, Path) {
    (object.get("spec").unwrap_or(&Value::Null), Path::new("spec"))
}

pub(crate) fn driver(errs: &mut Errors, object: &Value) {
    let (spec, at) = spec(object);
    for mode in list(spec, "volumeLifecycleModes") {
        if !["Ephemeral", "Persistent"].iter().any(|known| mode == known) {
            let at = at.child("volumeLifecycleModes");
            errs.push(FieldError::not_supported(at, mode.clone(), &["Ephemeral", "Persistent"]));
        }
    }

    one_of_if_set(errs, spec, "fsGroupPolicy", &at, &["File", "None", "ReadWriteOnceWithFSType"]);
    if let Some(seconds) = int(spec, "nodeAllocatableUpdatePeriodSeconds").filter(|seconds| *seconds < 10) {
        let detail = "must be greater than or equal to 10 seconds";
        errs.push(FieldError::invalid(at.child("nodeAllocatableUpdatePeriodSeconds"), seconds, detail));
    }

    let mut audiences = HashSet::new();
    for (i, request) in list(spec, "tokenRequests").iter().enumerate() {
        let at = at.child("tokenRequests").index(i);
        if !audiences.insert(text(request, "audience")) {
            errs.push(FieldError::duplicate(at.child("audience"), text(request, "audience")));
        }
        if let Some(seconds) = int(request, "expirationSeconds").filter(|seconds| !TOKEN_SECONDS.contains(seconds)) {
            let detail = match seconds < 600 {
                true => "may not specify a duration less than 10 minutes",
                false => "may not specify a duration larger than 2^32 seconds",
            };
            errs.push(FieldError::invalid(at.child("expirationSeconds"), seconds, detail));
        }
    }
}

pub(crate) fn driver_change(errs: &mut Errors, new: &Value, old: &Value) {
    let (new, at) = spec(new);
    let (old, _) = spec(old);
    if some(new, "attachRequired") != some(old, "attachRequired") {
        // The misspelled field name matches upstream.
        errs.push(FieldError::invalid(at.child("attachedRequired"), shown(new, "attachRequired"), IMMUTABLE));
    }
    immutable(errs, new, old, "volumeLifecycleModes", &at);
}

pub(crate) fn node(errs: &mut Errors, object: &Value) {
    let (spec, at) = spec(object);
    let mut seen = HashSet::new();
    for (i, entry) in list(spec, "drivers").iter().enumerate() {
        let at = at.child("drivers").index(i);
        let name = text(entry, "name");
        if required(errs, entry, "name", &at) {
            driver_name(errs, name, &at.child("name"));
        }
        if required(errs, entry, "nodeID", &at) && text(entry, "nodeID").len() > NODE_ID_BYTES_MAX {
            let detail = format!("must be {NODE_ID_BYTES_MAX} characters or less");
            errs.push(FieldError::invalid(at.child("nodeID"), text(entry, "nodeID"), detail));
        }
        if let Some(count) = meta::i64_at(entry, &["allocatable", "count"]).filter(|count| *count < 0) {
            errs.push(FieldError::invalid(at.child("allocatable").child("count"), count, check::NEGATIVE));
        }
        if !seen.insert(name) {
            errs.push(FieldError::duplicate(at.child("name"), name));
        }

        let keys: Vec<&str> = list(entry, "topologyKeys").iter().map(|key| key.as_str().unwrap_or_default()).collect();
        let mut seen = HashSet::new();
        for key in &keys {
            if !seen.insert(key) {
                errs.push(FieldError::duplicate(&at, *key));
            }
            invalid_all(errs, &at, *key, names::qualified_name(key));
        }
    }
}

/// Drivers may be added or removed, but an existing entry is immutable except for `allocatable`.
pub(crate) fn node_change(errs: &mut Errors, new: &Value, old: &Value) {
    let fixed = |driver: &Value| {
        let mut driver = driver.clone();
        driver.as_object_mut().map(|fields| fields.shift_remove("allocatable"));
        driver
    };
    let (new, at) = spec(new);
    let (old, _) = spec(old);
    let old: HashMap<_, _> = list(old, "drivers").iter().map(|driver| (text(driver, "name"), fixed(driver))).collect();
    for driver in list(new, "drivers") {
        if old.get(text(driver, "name")).is_some_and(|before| *before != fixed(driver)) {
            errs.push(FieldError::invalid(at.child("drivers"), driver.clone(), IMMUTABLE));
        }
    }
}

pub(crate) fn capacity(errs: &mut Errors, object: &Value) {
    let root = Path::new("");
    if required(errs, object, "storageClassName", &root) {
        let class = text(object, "storageClassName");
        invalid_all(errs, &root.child("storageClassName"), class, names::dns1123_subdomain(class));
    }
    if let Some(topology) = some(object, "nodeTopology") {
        label_selector(errs, topology, &root.child("nodeTopology"));
    }
    for key in ["capacity", "maximumVolumeSize"] {
        let amount = some(object, key).and_then(Quantity::from_value);
        if amount.is_some_and(|amount| amount.sign() == Ordering::Less) {
            errs.push(FieldError::invalid(root.child(key), shown(object, key), check::NEGATIVE));
        }
    }
}

pub(crate) fn capacity_change(errs: &mut Errors, new: &Value, old: &Value) {
    for key in ["nodeTopology", "storageClassName"] {
        immutable(errs, new, old, key, &Path::new(""));
    }
}

pub(crate) fn attachment(errs: &mut Errors, object: &Value) {
    let (spec, at) = spec(object);
    required(errs, spec, "attacher", &at);
    let source = spec.get("source").unwrap_or(&Value::Null);
    let from = at.child("source");
    match (some(source, "persistentVolumeName").and_then(Value::as_str), some(source, "inlineVolumeSpec")) {
        (Some(""), None) => errs.push(FieldError::required(
            from.child("persistentVolumeName"),
            "must specify non empty persistentVolumeName",
        )),
        (Some(_), None) => {}
        (None, Some(volume)) => super::storage::inline_volume(errs, volume, &from.child("inlineVolumeSpec")),
        (None, None) => errs
            .push(FieldError::required(from, "must specify exactly one of inlineVolumeSpec and persistentVolumeName")),
        (Some(_), Some(_)) => errs
            .push(FieldError::forbidden(from, "must specify exactly one of inlineVolumeSpec and persistentVolumeName")),
    }
    let node = text(spec, "nodeName");
    invalid_all(errs, &at.child("nodeName"), node, names::dns1123_subdomain(node));
}

/// Validates the names in a new VolumeAttachment.
pub(crate) fn attachment_names(errs: &mut Errors, object: &Value) {
    let (spec, at) = spec(object);
    if !text(spec, "attacher").is_empty() {
        driver_name(errs, text(spec, "attacher"), &at.child("attacher"));
    }
    formatted_if_set(
        errs,
        field(spec, "source"),
        "persistentVolumeName",
        &at.child("source"),
        names::dns1123_subdomain,
    );
}

pub(crate) fn attachment_status(errs: &mut Errors, object: &Value) {
    for key in ["attachError", "detachError"] {
        let error = field(field(object, "status"), key);
        let at = Path::new("status").child(key);
        max_bytes(errs, error, "message", &at, 256 * 1024);
        in_range(errs, error, "errorCode", &at, 0..=i64::from(i32::MAX));
    }
}

/// The spec is immutable.
pub(crate) fn same_spec(errs: &mut Errors, new: &Value, old: &Value) {
    immutable(errs, new, old, "spec", &Path::new(""));
}

pub(crate) fn attributes_class(errs: &mut Errors, object: &Value) {
    let root = Path::new("");
    if required(errs, object, "driverName", &root) {
        let name = text(object, "driverName");
        invalid_all(errs, &root.child("driverName"), name, names::qualified_name(&name.to_lowercase()));
    }
    if meta::map_at(object, &["parameters"]).is_none_or(skiff_json::Map::is_empty) {
        errs.push(FieldError::required(root.child("parameters"), "must contain at least one key/value pair"));
    }
    super::storage::parameters(errs, object);
}

pub(crate) fn attributes_class_change(errs: &mut Errors, new: &Value, old: &Value) {
    for key in ["driverName", "parameters"].iter().filter(|key| some(new, key) != some(old, key)) {
        errs.push(FieldError::forbidden(*key, format!("updates to {key} are forbidden.")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    /// `expect` has one substring per error, in order.
    fn check(rule: fn(&mut Errors, &Value), object: Value, expect: &[&str]) {
        let mut errs = Errors::new();
        rule(&mut errs, &object);
        assert_errors(&errs, expect, &object);
    }

    fn changes(rule: fn(&mut Errors, &Value, &Value), new: Value, old: Value, expect: &[&str]) {
        let mut errs = Errors::new();
        rule(&mut errs, &new, &old);
        assert_errors(&errs, expect, &new);
    }

    fn assert_errors(errs: &Errors, expect: &[&str], object: &Value) {
        let found: Vec<String> = errs.iter().map(ToString::to_string).collect();
        let fits = found.len() == expect.len() && found.iter().zip(expect).all(|(found, part)| found.contains(part));
        assert!(fits, "{object}: {found:?}");
    }

    #[test]
    fn drivers() {
        let of = |spec: Value| json!({"spec": spec});
        check(driver, of(json!({"fsGroupPolicy": "File", "volumeLifecycleModes": ["Ephemeral"]})), &[]);
        check(driver, of(json!({"fsGroupPolicy": "Some"})), &["spec.fsGroupPolicy: Unsupported value: \"Some\""]);
        check(driver, of(json!({"volumeLifecycleModes": ["Once"]})), &["volumeLifecycleModes: Unsupported value"]);
        let tokens = json!([{"audience": "a", "expirationSeconds": 599}, {"audience": "a"}]);
        check(driver, of(json!({"tokenRequests": tokens})), &["less than 10 minutes", "[1].audience: Duplicate"]);
        let old = || of(json!({"attachRequired": true, "podInfoOnMount": true}));
        changes(
            driver_change,
            of(json!({"attachRequired": false})),
            old(),
            &["attachedRequired: Invalid value: false: field is"],
        );
        changes(driver_change, of(json!({"attachRequired": true})), old(), &[]);
    }

    #[test]
    fn validates_csi_nodes() {
        let of = |drivers: Value| json!({"spec": {"drivers": drivers}});
        let good = || json!({"name": "d.example.com", "nodeID": "n", "topologyKeys": ["zone"]});
        check(node, of(json!([good()])), &[]);
        check(node, of(json!([good(), good()])), &["drivers[1].name: Duplicate value"]);
        check(node, of(json!([{"name": "d"}])), &["nodeID: Required value"]);
        let mut grown = good();
        grown["allocatable"] = json!({"count": 3});
        changes(node_change, of(json!([grown])), of(json!([good()])), &[]);
        let mut moved = good();
        moved["nodeID"] = json!("m");
        changes(node_change, of(json!([moved])), of(json!([good()])), &["field is immutable"]);
        changes(node_change, of(json!([])), of(json!([good()])), &[]);
    }

    #[test]
    fn validates_attachments_classes_and_capacity() {
        let of = |source: Value| json!({"spec": {"attacher": "d", "nodeName": "n", "source": source}});
        check(attachment, of(json!({"persistentVolumeName": "v"})), &[]);
        check(attachment, of(json!({})), &["must specify exactly one of inlineVolumeSpec"]);
        check(attachment, of(json!({"persistentVolumeName": ""})), &["must specify non empty"]);
        changes(same_spec, of(json!({})), of(json!({"persistentVolumeName": "v"})), &["spec: Invalid value"]);
        check(attributes_class, json!({"driverName": "d", "parameters": {"iops": "1"}}), &[]);
        check(attributes_class, json!({}), &["driverName: Required", "parameters: Required value: must contain"]);
        let class = |iops: &str| json!({"driverName": "d", "parameters": {"iops": iops}});
        changes(attributes_class_change, class("1"), class("2"), &["updates to parameters are forbidden."]);
        check(capacity, json!({"storageClassName": "a", "capacity": "1Gi"}), &[]);
        check(capacity, json!({"capacity": "-1"}), &["storageClassName: Required value", "capacity: Invalid value"]);
        changes(capacity_change, json!({"storageClassName": "b"}), json!({"storageClassName": "a"}), &["immutable"]);
    }
}
