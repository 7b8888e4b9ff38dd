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

pub(crate) fn driver(errors: &mut Errors, object: &Value) {
    let (spec, path) = spec(object);
    for mode in list(spec, "volumeLifecycleModes") {
        if !["Ephemeral", "Persistent"].iter().any(|supported| mode == supported) {
            let modes_path = path.child("volumeLifecycleModes");
            errors.push(FieldError::not_supported(modes_path, mode.clone(), &["Ephemeral", "Persistent"]));
        }
    }

    one_of_if_set(errors, spec, "fsGroupPolicy", &path, &["File", "None", "ReadWriteOnceWithFSType"]);
    if let Some(seconds) = int(spec, "nodeAllocatableUpdatePeriodSeconds").filter(|seconds| *seconds < 10) {
        let detail = "must be at least 10 seconds";
        errors.push(FieldError::invalid(path.child("nodeAllocatableUpdatePeriodSeconds"), seconds, detail));
    }

    let mut audiences = HashSet::new();
    for (i, request) in list(spec, "tokenRequests").iter().enumerate() {
        let request_path = path.child("tokenRequests").index(i);
        if !audiences.insert(text(request, "audience")) {
            errors.push(FieldError::duplicate(request_path.child("audience"), text(request, "audience")));
        }
        if let Some(seconds) = int(request, "expirationSeconds").filter(|seconds| !TOKEN_SECONDS.contains(seconds)) {
            let detail = if seconds < 600 {
                "a token must last at least 600 seconds"
            } else {
                "a token can last at most 4294967296 seconds"
            };
            errors.push(FieldError::invalid(request_path.child("expirationSeconds"), seconds, detail));
        }
    }
}

pub(crate) fn driver_change(errors: &mut Errors, new: &Value, old: &Value) {
    let (new, path) = spec(new);
    let (old, _) = spec(old);
    if some(new, "attachRequired") != some(old, "attachRequired") {
        // The misspelled field name matches upstream.
        errors.push(FieldError::invalid(path.child("attachedRequired"), shown(new, "attachRequired"), IMMUTABLE));
    }
    immutable(errors, new, old, "volumeLifecycleModes", &path);
}

pub(crate) fn node(errors: &mut Errors, object: &Value) {
    let (spec, path) = spec(object);
    let mut seen = HashSet::new();
    for (i, entry) in list(spec, "drivers").iter().enumerate() {
        let entry_path = path.child("drivers").index(i);
        let name = text(entry, "name");
        if required(errors, entry, "name", &entry_path) {
            driver_name(errors, name, &entry_path.child("name"));
        }
        if required(errors, entry, "nodeID", &entry_path) && text(entry, "nodeID").len() > NODE_ID_BYTES_MAX {
            let detail = format!("must be {NODE_ID_BYTES_MAX} characters or less");
            errors.push(FieldError::invalid(entry_path.child("nodeID"), text(entry, "nodeID"), detail));
        }
        if let Some(count) = meta::i64_at(entry, &["allocatable", "count"]).filter(|count| *count < 0) {
            errors.push(FieldError::invalid(entry_path.child("allocatable").child("count"), count, check::NEGATIVE));
        }
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(entry_path.child("name"), name));
        }

        let keys: Vec<&str> = list(entry, "topologyKeys").iter().map(|key| key.as_str().unwrap_or_default()).collect();
        let mut seen = HashSet::new();
        for key in &keys {
            if !seen.insert(key) {
                errors.push(FieldError::duplicate(&entry_path, *key));
            }
            invalid_all(errors, &entry_path, *key, names::qualified_name(key));
        }
    }
}

/// Drivers may be added or removed, but an existing entry is immutable except for `allocatable`.
pub(crate) fn node_change(errors: &mut Errors, new: &Value, old: &Value) {
    let immutable_part = |driver: &Value| {
        let mut driver = driver.clone();
        if let Some(fields) = driver.as_object_mut() {
            fields.shift_remove("allocatable");
        }
        driver
    };

    let (new, path) = spec(new);
    let (old, _) = spec(old);
    let old: HashMap<_, _> =
        list(old, "drivers").iter().map(|driver| (text(driver, "name"), immutable_part(driver))).collect();

    for driver in list(new, "drivers") {
        if old.get(text(driver, "name")).is_some_and(|old_driver| *old_driver != immutable_part(driver)) {
            errors.push(FieldError::invalid(path.child("drivers"), driver.clone(), IMMUTABLE));
        }
    }
}

pub(crate) fn capacity(errors: &mut Errors, object: &Value) {
    let root = Path::new("");
    if required(errors, object, "storageClassName", &root) {
        let class = text(object, "storageClassName");
        invalid_all(errors, &root.child("storageClassName"), class, names::dns1123_subdomain(class));
    }
    if let Some(topology) = some(object, "nodeTopology") {
        label_selector(errors, topology, &root.child("nodeTopology"));
    }
    for key in ["capacity", "maximumVolumeSize"] {
        let amount = some(object, key).and_then(Quantity::from_value);
        if amount.is_some_and(|amount| amount.sign() == Ordering::Less) {
            errors.push(FieldError::invalid(root.child(key), shown(object, key), check::NEGATIVE));
        }
    }
}

pub(crate) fn capacity_change(errors: &mut Errors, new: &Value, old: &Value) {
    for key in ["nodeTopology", "storageClassName"] {
        immutable(errors, new, old, key, &Path::new(""));
    }
}

pub(crate) fn attachment(errors: &mut Errors, object: &Value) {
    let (spec, path) = spec(object);
    required(errors, spec, "attacher", &path);

    let source = spec.get("source").unwrap_or(&Value::Null);
    let source_path = path.child("source");
    match (some(source, "persistentVolumeName").and_then(Value::as_str), some(source, "inlineVolumeSpec")) {
        (Some(""), None) => {
            errors.push(FieldError::required(source_path.child("persistentVolumeName"), "name the PersistentVolume"))
        }
        (Some(_), None) => {}
        (None, Some(volume)) => super::storage::inline_volume(errors, volume, &source_path.child("inlineVolumeSpec")),
        (None, None) => {
            errors.push(FieldError::required(source_path, "set inlineVolumeSpec or persistentVolumeName, not both"))
        }
        (Some(_), Some(_)) => {
            errors.push(FieldError::forbidden(source_path, "set inlineVolumeSpec or persistentVolumeName, not both"))
        }
    }

    let node = text(spec, "nodeName");
    invalid_all(errors, &path.child("nodeName"), node, names::dns1123_subdomain(node));
}

/// Validates the names in a new VolumeAttachment.
pub(crate) fn attachment_names(errors: &mut Errors, object: &Value) {
    let (spec, path) = spec(object);
    if !text(spec, "attacher").is_empty() {
        driver_name(errors, text(spec, "attacher"), &path.child("attacher"));
    }
    formatted_if_set(
        errors,
        field(spec, "source"),
        "persistentVolumeName",
        &path.child("source"),
        names::dns1123_subdomain,
    );
}

pub(crate) fn attachment_status(errors: &mut Errors, object: &Value) {
    for key in ["attachError", "detachError"] {
        let error = field(field(object, "status"), key);
        let path = Path::new("status").child(key);
        max_bytes(errors, error, "message", &path, 256 * 1024);
        in_range(errors, error, "errorCode", &path, 0..=i64::from(i32::MAX));
    }
}

/// The spec is immutable.
pub(crate) fn same_spec(errors: &mut Errors, new: &Value, old: &Value) {
    immutable(errors, new, old, "spec", &Path::new(""));
}

pub(crate) fn attributes_class(errors: &mut Errors, object: &Value) {
    let root = Path::new("");
    if required(errors, object, "driverName", &root) {
        let name = text(object, "driverName");
        invalid_all(errors, &root.child("driverName"), name, names::qualified_name(&name.to_lowercase()));
    }
    if meta::map_at(object, &["parameters"]).is_none_or(skiff_json::Map::is_empty) {
        errors.push(FieldError::required(root.child("parameters"), "list one or more parameters"));
    }
    super::storage::parameters(errors, object);
}

pub(crate) fn attributes_class_change(errors: &mut Errors, new: &Value, old: &Value) {
    for key in ["driverName", "parameters"].iter().filter(|key| some(new, key) != some(old, key)) {
        errors.push(FieldError::forbidden(*key, format!("updates to {key} are forbidden.")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    /// `expected` has one substring per error, in order.
    fn check(rule: fn(&mut Errors, &Value), object: Value, expected: &[&str]) {
        let mut errors = Errors::new();
        rule(&mut errors, &object);
        assert_errors(&errors, expected, &object);
    }

    fn check_update(rule: fn(&mut Errors, &Value, &Value), new: Value, old: Value, expected: &[&str]) {
        let mut errors = Errors::new();
        rule(&mut errors, &new, &old);
        assert_errors(&errors, expected, &new);
    }

    fn assert_errors(errors: &Errors, expected: &[&str], object: &Value) {
        let found: Vec<String> = errors.iter().map(ToString::to_string).collect();
        let is_match =
            found.len() == expected.len() && found.iter().zip(expected).all(|(found, part)| found.contains(part));
        assert!(is_match, "{object}: {found:?}");
    }

    #[test]
    fn validates_csi_drivers() {
        let csi_driver = |spec: Value| json!({"spec": spec});
        check(driver, csi_driver(json!({"fsGroupPolicy": "File", "volumeLifecycleModes": ["Ephemeral"]})), &[]);
        check(
            driver,
            csi_driver(json!({"fsGroupPolicy": "Some"})),
            &["spec.fsGroupPolicy: Unsupported value: \"Some\""],
        );
        check(
            driver,
            csi_driver(json!({"volumeLifecycleModes": ["Once"]})),
            &["volumeLifecycleModes: Unsupported value"],
        );

        let tokens = json!([{"audience": "a", "expirationSeconds": 599}, {"audience": "a"}]);
        check(
            driver,
            csi_driver(json!({"tokenRequests": tokens})),
            &["at least 600 seconds", "[1].audience: Duplicate"],
        );

        let old = || csi_driver(json!({"attachRequired": true, "podInfoOnMount": true}));
        check_update(
            driver_change,
            csi_driver(json!({"attachRequired": false})),
            old(),
            &["attachedRequired: Invalid value: false: field is"],
        );
        check_update(driver_change, csi_driver(json!({"attachRequired": true})), old(), &[]);
    }

    #[test]
    fn validates_csi_nodes() {
        let csi_node = |drivers: Value| json!({"spec": {"drivers": drivers}});
        let valid_driver = || json!({"name": "d.example.com", "nodeID": "n", "topologyKeys": ["zone"]});
        check(node, csi_node(json!([valid_driver()])), &[]);
        check(node, csi_node(json!([valid_driver(), valid_driver()])), &["drivers[1].name: Duplicate value"]);
        check(node, csi_node(json!([{"name": "d"}])), &["nodeID: Required value"]);

        let mut grown = valid_driver();
        grown["allocatable"] = json!({"count": 3});
        check_update(node_change, csi_node(json!([grown])), csi_node(json!([valid_driver()])), &[]);

        let mut moved = valid_driver();
        moved["nodeID"] = json!("m");
        check_update(node_change, csi_node(json!([moved])), csi_node(json!([valid_driver()])), &["field is immutable"]);
        check_update(node_change, csi_node(json!([])), csi_node(json!([valid_driver()])), &[]);
    }

    #[test]
    fn validates_attachments_classes_and_capacity() {
        let attachment_with = |source: Value| json!({"spec": {"attacher": "d", "nodeName": "n", "source": source}});
        check(attachment, attachment_with(json!({"persistentVolumeName": "v"})), &[]);
        check(attachment, attachment_with(json!({})), &["set inlineVolumeSpec or"]);
        check(attachment, attachment_with(json!({"persistentVolumeName": ""})), &["name the PersistentVolume"]);
        check_update(
            same_spec,
            attachment_with(json!({})),
            attachment_with(json!({"persistentVolumeName": "v"})),
            &["spec: Invalid value"],
        );
        check(attributes_class, json!({"driverName": "d", "parameters": {"iops": "1"}}), &[]);
        check(attributes_class, json!({}), &["driverName: Required", "parameters: Required value: list one"]);

        let class = |iops: &str| json!({"driverName": "d", "parameters": {"iops": iops}});
        check_update(attributes_class_change, class("1"), class("2"), &["updates to parameters are forbidden."]);
        check(capacity, json!({"storageClassName": "a", "capacity": "1Gi"}), &[]);
        check(capacity, json!({"capacity": "-1"}), &["storageClassName: Required value", "capacity: Invalid value"]);
        check_update(
            capacity_change,
            json!({"storageClassName": "b"}),
            json!({"storageClassName": "a"}),
            &["immutable"],
        );
    }
}
