//! Validation of PVs, PVCs and StorageClasses.

use super::sources;
use crate::common::check::{
    self, Errors, NEGATIVE, Path, at_most, entries, field, formatted, formatted_or_empty, immutable, indexed,
    invalid_all, list, no_backsteps, one_of_if_set, quantity, required, required_formatted, some, strings, text,
};
use crate::field_error::FieldError;
use skiff_json::Value;
use skiff_types::meta::{self, names};
use skiff_types::quantity::Quantity;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

const ACCESS_MODES: [&str; 4] = ["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];
const NOT_POSITIVE: &str = "must be greater than zero";

fn access_modes(errors: &mut Errors, spec: &Value, path: &Path) {
    let modes = list(spec, "accessModes");
    let access_modes_path = path.child("accessModes");
    if modes.is_empty() {
        errors.push(FieldError::required(&access_modes_path, "at least 1 access mode is required"));
    }

    let mode_names: Vec<&str> = modes.iter().filter_map(Value::as_str).collect();
    for mode in &mode_names {
        if !ACCESS_MODES.contains(mode) {
            errors.push(FieldError::not_supported(&access_modes_path, *mode, &ACCESS_MODES));
        }
    }
    if mode_names.contains(&"ReadWriteOncePod") && mode_names.iter().any(|mode| *mode != "ReadWriteOncePod") {
        errors.push(FieldError::forbidden(&access_modes_path, "ReadWriteOncePod must be the only access mode"));
    }
}

pub(crate) fn claim_spec(errors: &mut Errors, spec: &Value, path: &Path) {
    access_modes(errors, spec, path);
    if let Some(selector) = some(spec, "selector") {
        super::selectors::label_selector(errors, selector, &path.child("selector"));
    }

    let storage_path = path.child("resources").key("storage");
    match meta::at(spec, &["resources", "requests", "storage"]).and_then(Quantity::from_value) {
        None => errors.push(FieldError::required(storage_path, "")),
        Some(size) if size.sign() != Ordering::Greater => {
            errors.push(FieldError::invalid(storage_path, size.to_string(), NOT_POSITIVE));
        }
        Some(_) => {}
    }

    if let Some(class) = some(spec, "storageClassName").and_then(Value::as_str).filter(|class| !class.is_empty()) {
        invalid_all(errors, &path.child("storageClassName"), class, names::dns1123_subdomain(class));
    }
    one_of_if_set(errors, spec, "volumeMode", path, &["Block", "Filesystem"]);
    formatted_or_empty(errors, spec, "volumeAttributesClassName", path, names::dns1123_subdomain);
    data_sources(errors, spec, path);
}

fn data_sources(errors: &mut Errors, spec: &Value, path: &Path) {
    if let (Some(source), Some(reference)) = (some(spec, "dataSource"), some(spec, "dataSourceRef")) {
        if !text(reference, "namespace").is_empty() {
            let detail = "dataSource may not be specified when dataSourceRef.namespace is specified";
            errors.push(FieldError::invalid(path, source.clone(), detail));
        } else if ["apiGroup", "kind", "name"].iter().any(|key| some(source, key) != some(reference, key)) {
            errors.push(FieldError::invalid(path, source.clone(), "dataSource must match dataSourceRef"));
        }
    }

    for source in ["dataSource", "dataSourceRef"] {
        if let Some(object_ref) = some(spec, source) {
            let source_path = path.child(source);
            required(errors, object_ref, "name", &source_path);
            required(errors, object_ref, "kind", &source_path);
            formatted_or_empty(errors, object_ref, "apiGroup", &source_path, names::dns1123_subdomain);
            formatted_or_empty(errors, object_ref, "namespace", &source_path, names::dns1123_label);
            if text(object_ref, "apiGroup").is_empty() && text(object_ref, "kind") != "PersistentVolumeClaim" {
                let detail = "without an apiGroup, the only kind is 'PersistentVolumeClaim'";
                errors.push(FieldError::invalid(&source_path, text(object_ref, "kind"), detail));
            }
        }
    }
}

pub(crate) fn claim(errors: &mut Errors, object: &Value) {
    claim_spec(errors, object.get("spec").unwrap_or(&Value::Null), &Path::new("spec"));
}

/// A PVC's volume and class can each be set once. A bound PVC may also change its size and attributes class.
pub(crate) fn claim_update(errors: &mut Errors, new: &Value, old: &Value) {
    let spec = field(new, "spec");
    let old_spec = field(old, "spec");
    let status = field(old, "status");
    if ["dataSource", "dataSourceRef"].iter().any(|key| some(field(old_spec, key), "apiGroup").is_some()) {
        // The group is immutable and may predate the rule for its format.
        errors.retain(|error| !error.field.ends_with(".apiGroup"));
    }

    let is_bound = text(status, "phase") == "Bound";
    let immutable_part = |spec: &Value| {
        let mut spec = spec.as_object().cloned().unwrap_or_default();
        if text(old_spec, "volumeName").is_empty() {
            spec.shift_remove("volumeName");
        }
        if some(old_spec, "storageClassName").is_none() || skiff_storage::volume_classes::is_permitted(new, old) {
            spec.shift_remove("storageClassName");
        }
        if is_bound {
            spec.shift_remove("volumeAttributesClassName");
            let requests = spec
                .get_mut("resources")
                .and_then(|resources| resources.get_mut("requests"))
                .and_then(Value::as_object_mut);
            if let Some(requests) = requests {
                requests.shift_remove("storage");
            }
        }
        spec
    };
    if immutable_part(spec) != immutable_part(old_spec) {
        let detail =
            "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims";
        errors.push(FieldError::forbidden("spec", detail));
    }

    // A request may be lowered again to recover from a failed expansion.
    let size = |spec: &Value| quantity(field(field(spec, "resources"), "requests"), "storage").unwrap_or_default();
    if size(spec) < size(old_spec) && size(spec) <= quantity(field(status, "capacity"), "storage").unwrap_or_default() {
        let detail = "a volume cannot shrink below its current size, status.capacity";
        errors.push(FieldError::forbidden("spec.resources.requests.storage", detail));
    }

    immutable(errors, spec, old_spec, "volumeMode", &Path::new(""));
    let class = "volumeAttributesClassName";
    if some(spec, class) != some(old_spec, class)
        && text(spec, class).is_empty()
        && some(status, "currentVolumeAttributesClassName").is_some()
    {
        let detail = "may not be removed once status.currentVolumeAttributesClassName is set";
        errors.push(FieldError::forbidden(format!("spec.{class}"), detail));
    }
}

pub(crate) fn claim_status(errors: &mut Errors, object: &Value) {
    const RESIZE_STATES: [&str; 5] = [
        "ControllerResizeInProgress",
        "ControllerResizeInfeasible",
        "NodeResizeInProgress",
        "NodeResizeInfeasible",
        "NodeResizePending",
    ];

    let status = field(object, "status");
    let path = Path::new("status");
    let check_name = |errors: &mut Errors, key: &str, name: &str| {
        let mut problems = names::qualified_name(name);
        if problems.is_empty() && name != "storage" && (!name.contains('/') || name.contains("kubernetes.io/")) {
            problems.push("must be storage or have a domain".into());
        }
        let is_valid = problems.is_empty();
        invalid_all(errors, &path.child(key), name, problems);
        is_valid
    };

    for key in ["capacity", "allocatedResources"] {
        for (name, amount) in entries(status, key) {
            let is_negative = Quantity::from_value(amount).is_some_and(|amount| amount.sign() == Ordering::Less);
            let has_valid_name = key == "capacity" || check_name(errors, key, name);
            if has_valid_name && is_negative {
                errors.push(FieldError::invalid(path.child(key).key(name), amount.clone(), NEGATIVE));
            }
        }
    }
    for (name, state) in entries(status, "allocatedResourceStatuses") {
        let has_valid_name = check_name(errors, "allocatedResourceStatuses", name);
        if has_valid_name && !RESIZE_STATES.iter().any(|supported| state == supported) {
            errors.push(FieldError::not_supported(
                path.child("allocatedResourceStatuses"),
                state.clone(),
                &RESIZE_STATES,
            ));
        }
    }
}

pub(crate) fn volume(errors: &mut Errors, object: &Value) {
    let spec = field(object, "spec");
    let path = Path::new("spec");
    access_modes(errors, spec, &path);

    let capacity = meta::map_at(spec, &["capacity"]).cloned().unwrap_or_default();
    let capacity_path = path.child("capacity");
    if capacity.is_empty() {
        errors.push(FieldError::required(&capacity_path, ""));
    }
    if !capacity.contains_key("storage") || capacity.len() > 1 {
        let other = capacity.keys().find(|key| *key != "storage").cloned().unwrap_or_default();
        errors.push(FieldError::not_supported(&capacity_path, other, &["storage"]));
    }
    for (name, amount) in &capacity {
        if Quantity::from_value(amount).is_some_and(|quantity| quantity.sign() != Ordering::Greater) {
            errors.push(FieldError::invalid(capacity_path.key(name), amount.clone(), NOT_POSITIVE));
        }
    }

    one_of_if_set(errors, spec, "persistentVolumeReclaimPolicy", &path, &["Delete", "Recycle", "Retain"]);
    volume_source(errors, spec, &path);
    if some(spec, "iscsi").is_some_and(|iscsi| sources::is_iscsi_name_too_long(meta::name(object), iscsi)) {
        errors.push(FieldError::invalid("spec.iscsi.targetportal", meta::name(object), sources::ISCSI_NAME_TOO_LONG));
    }

    if let Some(affinity) = some(spec, "nodeAffinity") {
        match some(affinity, "required") {
            Some(required) => {
                super::selectors::node_selector(errors, required, &path.child("nodeAffinity").child("required"));
            }
            None => errors.push(FieldError::required(
                path.child("nodeAffinity").child("required"),
                "a nodeAffinity needs the terms that select its nodes",
            )),
        }
    }

    if !text(spec, "storageClassName").is_empty() {
        let class = text(spec, "storageClassName");
        invalid_all(errors, &path.child("storageClassName"), class, names::dns1123_subdomain(class));
    }
    one_of_if_set(errors, spec, "volumeMode", &path, &["Block", "Filesystem"]);
    if some(spec, "volumeAttributesClassName").is_some() {
        required_formatted(errors, spec, "volumeAttributesClassName", &path, names::dns1123_subdomain);
        if some(spec, "csi").is_none() {
            let detail = "only a CSI volume can have a volumeAttributesClassName";
            errors.push(FieldError::required(path.child("csi"), detail));
        }
    }
}

/// The spec of a volume that a VolumeAttachment carries in place of a PersistentVolume.
pub(crate) fn inline_volume(errors: &mut Errors, spec: &Value, path: &Path) {
    const CONTEXT: &str = "for an inline volume";
    for key in
        ["claimRef", "capacity", "nodeAffinity", "storageClassName"].into_iter().filter(|key| some(spec, key).is_some())
    {
        errors.push(FieldError::forbidden(path.child(key), format!("may not be specified {CONTEXT}")));
    }
    if some(spec, "csi").is_none() {
        errors.push(FieldError::required(path.child("csi"), format!("has to be specified {CONTEXT}")));
    }

    access_modes(errors, spec, path);
    for (key, allowed) in [("persistentVolumeReclaimPolicy", "Retain"), ("volumeMode", "Filesystem")] {
        if some(spec, key).is_some_and(|value| value != allowed) {
            errors.push(FieldError::forbidden(path.child(key), format!("may only be {allowed} {CONTEXT}")));
        }
    }
    volume_source(errors, spec, path);
}

/// The sources in the order in which upstream validates them: of two, the later one is reported.
const SOURCES: [&str; 22] = [
    "hostPath",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "glusterfs",
    "flocker",
    "nfs",
    "rbd",
    "quobyte",
    "cephfs",
    "iscsi",
    "cinder",
    "fc",
    "flexVolume",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "scaleIO",
    "local",
    "storageos",
    "csi",
];

fn volume_source(errors: &mut Errors, spec: &Value, path: &Path) {
    let mut sources = SOURCES.into_iter().filter_map(|kind| Some((kind, some(spec, kind)?)));
    match sources.next() {
        None => errors.push(FieldError::required(path, "needs a source, such as csi, local or nfs")),
        Some(("local", source)) => {
            if required(errors, source, "path", &path.child("local")) {
                no_backsteps(errors, text(source, "path"), &path.child("local.path"));
            }
            if some(spec, "nodeAffinity").is_none() {
                errors.push(FieldError::required(
                    path.child("nodeAffinity"),
                    "a local volume needs it, to name its node",
                ));
            }
        }
        Some(("csi", source)) => csi(errors, source, &path.child("csi")),
        Some((kind, source)) => sources::plain_source(errors, kind, source, path, true),
    }
    for (kind, source) in sources {
        match kind {
            // Upstream accepts it in addition to an earlier source.
            "flexVolume" => sources::plain_source(errors, kind, source, path, true),
            _ => errors.push(sources::extra_source_error(kind, path)),
        }
    }

    let is_root_path = meta::str_at(spec, &["hostPath", "path"]) == "/";
    if is_root_path && text(spec, "persistentVolumeReclaimPolicy") == "Recycle" {
        let detail = "'Recycle' would erase the node's root folder";
        errors.push(FieldError::forbidden(path.child("persistentVolumeReclaimPolicy"), detail));
    }
}

fn csi(errors: &mut Errors, source: &Value, path: &Path) {
    if required(errors, source, "driver", path) {
        sources::driver_name(errors, text(source, "driver"), &path.child("driver"));
    }
    required(errors, source, "volumeHandle", path);
    for key in
        ["controllerPublishSecretRef", "controllerExpandSecretRef", "nodePublishSecretRef", "nodeExpandSecretRef"]
    {
        if let Some(secret) = some(source, key) {
            required_formatted(errors, secret, "name", &path.child(key), names::dns1123_subdomain);
            required_formatted(errors, secret, "namespace", &path.child(key), names::dns1123_label);
        }
    }
}

pub(crate) fn volume_update(errors: &mut Errors, new: &Value, old: &Value) {
    let spec = field(new, "spec");
    let old_spec = field(old, "spec");
    let root = Path::new("");

    // The secret for expansion may be added later, because older volumes could not have one.
    let expand_secret = ["csi", "controllerExpandSecretRef"];
    let is_moved = skiff_storage::volume_moves::is_switch(new, old);
    let is_same = |kind: &str| match (some(spec, kind), some(old_spec, kind)) {
        _ if kind == "csi" && is_moved => true,
        (Some(new_source), Some(old_source)) if kind == "csi" && meta::at(old_spec, &expand_secret).is_none() => {
            meta::equal_except(new_source, old_source, &expand_secret[1..])
        }
        (new_source, old_source) => new_source == old_source,
    };
    if !SOURCES.into_iter().all(is_same) {
        let detail = "spec.persistentvolumesource is immutable after creation";
        errors.push(FieldError::forbidden("spec.persistentvolumesource", detail));
    }

    immutable(errors, spec, old_spec, "volumeMode", &root);
    if some(old_spec, "nodeAffinity").is_some() && !is_moved {
        immutable(errors, spec, old_spec, "nodeAffinity", &root);
    }
    if some(old_spec, "volumeAttributesClassName").is_some() && some(spec, "volumeAttributesClassName").is_none() {
        errors.push(FieldError::forbidden("spec.volumeAttributesClassName", "may not be removed"));
    }
}

pub(crate) fn storage_class(errors: &mut Errors, object: &Value) {
    let root = Path::new("");
    if required(errors, object, "provisioner", &root) {
        let name = text(object, "provisioner");
        invalid_all(errors, &root.child("provisioner"), name, names::qualified_name(&name.to_lowercase()));
    }

    if some(object, "reclaimPolicy").is_some() {
        one_of_if_set(errors, object, "reclaimPolicy", &root, &["Delete", "Retain"]);
    }
    one_of_if_set(errors, object, "volumeBindingMode", &root, &["Immediate", "WaitForFirstConsumer"]);
    parameters(errors, object);

    // Upstream reports an empty term as a duplicate.
    let mut terms = BTreeSet::from([BTreeMap::new()]);
    for (term, term_path) in indexed(object, "allowedTopologies", &root) {
        let requirements = topology_term(errors, term, &term_path);
        if !terms.insert(requirements) {
            errors.push(FieldError::duplicate(term_path.child("matchLabelExpressions"), ""));
        }
    }
}

pub(crate) fn storage_class_update(errors: &mut Errors, new: &Value, old: &Value) {
    for (key, detail) in [
        ("parameters", "updates to parameters are forbidden."),
        ("provisioner", "updates to provisioner are forbidden."),
        ("reclaimPolicy", "updates to reclaimPolicy are forbidden."),
    ] {
        if some(new, key) != some(old, key) {
            errors.push(FieldError::forbidden(key, detail));
        }
    }
    check::immutable(errors, new, old, "volumeBindingMode", &Path::new(""));
}

/// Validates a term of `allowedTopologies` and returns it in a form that can be compared.
fn topology_term<'a>(errors: &mut Errors, term: &'a Value, path: &Path) -> BTreeMap<&'a str, BTreeSet<&'a str>> {
    let mut by_key = BTreeMap::new();
    for (requirement, requirement_path) in indexed(term, "matchLabelExpressions", path) {
        let key = text(requirement, "key");
        let mut values = BTreeSet::new();
        if list(requirement, "values").is_empty() {
            errors.push(FieldError::required(requirement_path.child("values"), ""));
        }
        for (i, value) in strings(requirement, "values").enumerate() {
            if !values.insert(value) {
                errors.push(FieldError::duplicate(requirement_path.child("values").index(i), value));
            }
        }
        formatted(errors, requirement, "key", &requirement_path, names::qualified_name);
        if by_key.insert(key, values).is_some() {
            errors.push(FieldError::duplicate(requirement_path.child("key"), key));
        }
    }
    by_key
}

/// The `parameters` of a StorageClass or VolumeAttributesClass.
pub(crate) fn parameters(errors: &mut Errors, object: &Value) {
    const COUNT_MAX: usize = 512;
    const BYTES_MAX: usize = 256 * 1024;
    at_most(errors, object, "parameters", &Path::new(""), COUNT_MAX);
    let parameters = || entries(object, "parameters").map(|(key, value)| (key, value.as_str().unwrap_or_default()));
    if parameters().any(|(key, _)| key.is_empty()) {
        errors.push(FieldError::invalid("parameters", "", "a parameter has an empty name"));
    }
    if parameters().map(|(key, value)| key.len() + value.len()).sum::<usize>() > BYTES_MAX {
        errors.push(FieldError::too_long("parameters", BYTES_MAX));
    }
}
