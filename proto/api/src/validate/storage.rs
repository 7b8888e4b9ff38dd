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

fn access_modes(errs: &mut Errors, spec: &Value, path: &Path) {
    let modes = list(spec, "accessModes");
    let at = path.child("accessModes");
    if modes.is_empty() {
        errs.push(FieldError::required(&at, "at least 1 access mode is required"));
    }
    let named: Vec<&str> = modes.iter().filter_map(Value::as_str).collect();
    for mode in &named {
        if !ACCESS_MODES.contains(mode) {
            errs.push(FieldError::not_supported(&at, *mode, &ACCESS_MODES));
        }
    }
    if named.contains(&"ReadWriteOncePod") && named.iter().any(|mode| *mode != "ReadWriteOncePod") {
        errs.push(FieldError::forbidden(&at, "may not use ReadWriteOncePod with other access modes"));
    }
}

pub(crate) fn claim_spec(errs: &mut Errors, spec: &Value, path: &Path) {
    access_modes(errs, spec, path);
    if let Some(selector) = some(spec, "selector") {
        super::selectors::label_selector(errs, selector, &path.child("selector"));
    }

    let at = path.child("resources").key("storage");
    match meta::at(spec, &["resources", "requests", "storage"]).and_then(Quantity::from_value) {
        None => errs.push(FieldError::required(at, "")),
        Some(size) if size.sign() != Ordering::Greater => {
            errs.push(FieldError::invalid(at, size.to_string(), NOT_POSITIVE));
        }
        Some(_) => {}
    }

    if let Some(class) = some(spec, "storageClassName").and_then(Value::as_str).filter(|class| !class.is_empty()) {
        invalid_all(errs, &path.child("storageClassName"), class, names::dns1123_subdomain(class));
    }
    one_of_if_set(errs, spec, "volumeMode", path, &["Block", "Filesystem"]);
    formatted_or_empty(errs, spec, "volumeAttributesClassName", path, names::dns1123_subdomain);
    data_sources(errs, spec, path);
}

fn data_sources(errs: &mut Errors, spec: &Value, path: &Path) {
    if let (Some(source), Some(reference)) = (some(spec, "dataSource"), some(spec, "dataSourceRef")) {
        if !text(reference, "namespace").is_empty() {
            let detail = "dataSource may not be specified when dataSourceRef.namespace is specified";
            errs.push(FieldError::invalid(path, source.clone(), detail));
        } else if ["apiGroup", "kind", "name"].iter().any(|key| some(source, key) != some(reference, key)) {
            errs.push(FieldError::invalid(path, source.clone(), "dataSource must match dataSourceRef"));
        }
    }

    for source in ["dataSource", "dataSourceRef"] {
        if let Some(found) = some(spec, source) {
            let at = path.child(source);
            required(errs, found, "name", &at);
            required(errs, found, "kind", &at);
            formatted_or_empty(errs, found, "apiGroup", &at, names::dns1123_subdomain);
            formatted_or_empty(errs, found, "namespace", &at, names::dns1123_label);
            if text(found, "apiGroup").is_empty() && text(found, "kind") != "PersistentVolumeClaim" {
                let detail = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
                errs.push(FieldError::invalid(&at, text(found, "kind"), detail));
            }
        }
    }
}

pub(crate) fn claim(errs: &mut Errors, obj: &Value) {
    claim_spec(errs, obj.get("spec").unwrap_or(&Value::Null), &Path::new("spec"));
}

/// A PVC's volume and class can each be set once. A bound PVC may also change its size and attributes class.
pub(crate) fn claim_update(errs: &mut Errors, new: &Value, old: &Value) {
    let spec = field(new, "spec");
    let old_spec = field(old, "spec");
    let status = field(old, "status");
    if ["dataSource", "dataSourceRef"].iter().any(|key| some(field(old_spec, key), "apiGroup").is_some()) {
        // The group is immutable and may predate the rule for its format.
        errs.retain(|error| !error.field.ends_with(".apiGroup"));
    }

    let is_bound = text(status, "phase") == "Bound";
    let immutable_part = |spec: &Value| {
        let mut spec = spec.as_object().cloned().unwrap_or_default();
        if text(old_spec, "volumeName").is_empty() {
            spec.shift_remove("volumeName");
        }
        if some(old_spec, "storageClassName").is_none() || skiff_types::volume_classes::is_permitted(new, old) {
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
        errs.push(FieldError::forbidden("spec", detail));
    }

    // A request may be lowered again to recover from a failed expansion.
    let size = |spec: &Value| quantity(field(field(spec, "resources"), "requests"), "storage").unwrap_or_default();
    if size(spec) < size(old_spec) && size(spec) <= quantity(field(status, "capacity"), "storage").unwrap_or_default() {
        let detail = "field can not be less than status.capacity";
        errs.push(FieldError::forbidden("spec.resources.requests.storage", detail));
    }

    immutable(errs, spec, old_spec, "volumeMode", &Path::new(""));
    let class = "volumeAttributesClassName";
    if some(spec, class) != some(old_spec, class)
        && text(spec, class).is_empty()
        && some(status, "currentVolumeAttributesClassName").is_some()
    {
        let detail = "may not be removed once status.currentVolumeAttributesClassName is set";
        errs.push(FieldError::forbidden(format!("spec.{class}"), detail));
    }
}

pub(crate) fn claim_status(errs: &mut Errors, obj: &Value) {
    const RESIZE_STATES: [&str; 5] = [
        "ControllerResizeInProgress",
        "ControllerResizeInfeasible",
        "NodeResizeInProgress",
        "NodeResizeInfeasible",
        "NodeResizePending",
    ];

    let status = field(obj, "status");
    let path = Path::new("status");
    let is_valid_name = |errs: &mut Errors, key: &str, name: &str| {
        let mut problems = names::qualified_name(name);
        if problems.is_empty() && name != "storage" && (!name.contains('/') || name.contains("kubernetes.io/")) {
            problems.push("must be storage or have a domain".into());
        }
        let is_valid = problems.is_empty();
        invalid_all(errs, &path.child(key), name, problems);
        is_valid
    };

    for key in ["capacity", "allocatedResources"] {
        for (name, amount) in entries(status, key) {
            let is_negative = Quantity::from_value(amount).is_some_and(|amount| amount.sign() == Ordering::Less);
            if (key == "capacity" || is_valid_name(errs, key, name)) && is_negative {
                errs.push(FieldError::invalid(path.child(key).key(name), amount.clone(), NEGATIVE));
            }
        }
    }
    for (name, state) in entries(status, "allocatedResourceStatuses") {
        if is_valid_name(errs, "allocatedResourceStatuses", name) && !RESIZE_STATES.iter().any(|known| state == known) {
            errs.push(FieldError::not_supported(
                path.child("allocatedResourceStatuses"),
                state.clone(),
                &RESIZE_STATES,
            ));
        }
    }
}

pub(crate) fn volume(errs: &mut Errors, obj: &Value) {
    let spec = field(obj, "spec");
    let path = Path::new("spec");
    access_modes(errs, spec, &path);

    let capacity = meta::map_at(spec, &["capacity"]).cloned().unwrap_or_default();
    let at = path.child("capacity");
    if capacity.is_empty() {
        errs.push(FieldError::required(&at, ""));
    }
    if !capacity.contains_key("storage") || capacity.len() > 1 {
        let other = capacity.keys().find(|key| *key != "storage").cloned().unwrap_or_default();
        errs.push(FieldError::not_supported(&at, other, &["storage"]));
    }
    for (name, amount) in &capacity {
        if Quantity::from_value(amount).is_some_and(|quantity| quantity.sign() != Ordering::Greater) {
            errs.push(FieldError::invalid(at.key(name), amount.clone(), NOT_POSITIVE));
        }
    }

    one_of_if_set(errs, spec, "persistentVolumeReclaimPolicy", &path, &["Delete", "Recycle", "Retain"]);
    volume_source(errs, spec, &path);
    if some(spec, "iscsi").is_some_and(|iscsi| sources::is_iscsi_name_too_long(meta::name(obj), iscsi)) {
        errs.push(FieldError::invalid("spec.iscsi.targetportal", meta::name(obj), sources::ISCSI_NAME_TOO_LONG));
    }

    if let Some(affinity) = some(spec, "nodeAffinity") {
        match some(affinity, "required") {
            Some(required) => {
                super::selectors::node_selector(errs, required, &path.child("nodeAffinity").child("required"));
            }
            None => errs.push(FieldError::required(
                path.child("nodeAffinity").child("required"),
                "must specify required node constraints",
            )),
        }
    }

    if !text(spec, "storageClassName").is_empty() {
        let class = text(spec, "storageClassName");
        invalid_all(errs, &path.child("storageClassName"), class, names::dns1123_subdomain(class));
    }
    one_of_if_set(errs, spec, "volumeMode", &path, &["Block", "Filesystem"]);
    if some(spec, "volumeAttributesClassName").is_some() {
        required_formatted(errs, spec, "volumeAttributesClassName", &path, names::dns1123_subdomain);
        if some(spec, "csi").is_none() {
            let detail = "has to be specified when using volumeAttributesClassName";
            errs.push(FieldError::required(path.child("csi"), detail));
        }
    }
}

/// The spec of a volume that a VolumeAttachment carries in place of a PersistentVolume.
pub(crate) fn inline_volume(errs: &mut Errors, spec: &Value, path: &Path) {
    const CONTEXT: &str = "in the context of inline volumes";
    for key in
        ["claimRef", "capacity", "nodeAffinity", "storageClassName"].into_iter().filter(|key| some(spec, key).is_some())
    {
        errs.push(FieldError::forbidden(path.child(key), format!("may not be specified {CONTEXT}")));
    }
    if some(spec, "csi").is_none() {
        errs.push(FieldError::required(path.child("csi"), format!("has to be specified {CONTEXT}")));
    }
    access_modes(errs, spec, path);
    for (key, allowed) in [("persistentVolumeReclaimPolicy", "Retain"), ("volumeMode", "Filesystem")] {
        if some(spec, key).is_some_and(|value| value != allowed) {
            errs.push(FieldError::forbidden(path.child(key), format!("may only be {allowed} {CONTEXT}")));
        }
    }
    volume_source(errs, spec, path);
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

fn volume_source(errs: &mut Errors, spec: &Value, path: &Path) {
    let mut sources = SOURCES.into_iter().filter_map(|kind| Some((kind, some(spec, kind)?)));
    match sources.next() {
        None => errs.push(FieldError::required(path, "must specify a volume type")),
        Some(("local", source)) => {
            if required(errs, source, "path", &path.child("local")) {
                no_backsteps(errs, text(source, "path"), &path.child("local.path"));
            }
            if some(spec, "nodeAffinity").is_none() {
                errs.push(FieldError::required(path.child("nodeAffinity"), "Local volume requires node affinity"));
            }
        }
        Some(("csi", source)) => csi(errs, source, &path.child("csi")),
        Some((kind, source)) => sources::plain_source(errs, kind, source, path, true),
    }
    for (kind, source) in sources {
        match kind {
            // Upstream accepts it in addition to an earlier source.
            "flexVolume" => sources::plain_source(errs, kind, source, path, true),
            _ => errs.push(sources::extra_source_error(kind, path)),
        }
    }

    let path_is_root = meta::str_at(spec, &["hostPath", "path"]) == "/";
    if path_is_root && text(spec, "persistentVolumeReclaimPolicy") == "Recycle" {
        let detail = "may not be 'recycle' for a hostPath mount of '/'";
        errs.push(FieldError::forbidden(path.child("persistentVolumeReclaimPolicy"), detail));
    }
}

fn csi(errs: &mut Errors, source: &Value, at: &Path) {
    if required(errs, source, "driver", at) {
        sources::driver_name(errs, text(source, "driver"), &at.child("driver"));
    }
    required(errs, source, "volumeHandle", at);
    for key in
        ["controllerPublishSecretRef", "controllerExpandSecretRef", "nodePublishSecretRef", "nodeExpandSecretRef"]
    {
        if let Some(secret) = some(source, key) {
            required_formatted(errs, secret, "name", &at.child(key), names::dns1123_subdomain);
            required_formatted(errs, secret, "namespace", &at.child(key), names::dns1123_label);
        }
    }
}

pub(crate) fn volume_update(errs: &mut Errors, new: &Value, old: &Value) {
    let spec = field(new, "spec");
    let old_spec = field(old, "spec");
    let root = Path::new("");

    // The secret for expansion may be added later, because older volumes could not have one.
    let expand_secret = ["csi", "controllerExpandSecretRef"];
    let is_moved = skiff_types::volume_moves::is_switch(new, old);
    let is_same = |kind: &str| match (some(spec, kind), some(old_spec, kind)) {
        _ if kind == "csi" && is_moved => true,
        (Some(now), Some(before)) if kind == "csi" && meta::at(old_spec, &expand_secret).is_none() => {
            meta::equal_except(now, before, &expand_secret[1..])
        }
        (now, before) => now == before,
    };
    if !SOURCES.into_iter().all(is_same) {
        let detail = "spec.persistentvolumesource is immutable after creation";
        errs.push(FieldError::forbidden("spec.persistentvolumesource", detail));
    }

    immutable(errs, spec, old_spec, "volumeMode", &root);
    if some(old_spec, "nodeAffinity").is_some() && !is_moved {
        immutable(errs, spec, old_spec, "nodeAffinity", &root);
    }
    if some(old_spec, "volumeAttributesClassName").is_some() && some(spec, "volumeAttributesClassName").is_none() {
        errs.push(FieldError::forbidden("spec.volumeAttributesClassName", "may not be removed"));
    }
}

pub(crate) fn storage_class(errs: &mut Errors, obj: &Value) {
    let root = Path::new("");
    if required(errs, obj, "provisioner", &root) {
        let name = text(obj, "provisioner");
        invalid_all(errs, &root.child("provisioner"), name, names::qualified_name(&name.to_lowercase()));
    }
    if some(obj, "reclaimPolicy").is_some() {
        one_of_if_set(errs, obj, "reclaimPolicy", &root, &["Delete", "Retain"]);
    }
    one_of_if_set(errs, obj, "volumeBindingMode", &root, &["Immediate", "WaitForFirstConsumer"]);
    parameters(errs, obj);
    // Upstream reports an empty term as a duplicate.
    let mut terms = BTreeSet::from([BTreeMap::new()]);
    for (term, at) in indexed(obj, "allowedTopologies", &root) {
        if !terms.insert(topology_term(errs, term, &at)) {
            errs.push(FieldError::duplicate(at.child("matchLabelExpressions"), ""));
        }
    }
}

pub(crate) fn storage_class_update(errs: &mut Errors, new: &Value, old: &Value) {
    for (key, detail) in [
        ("parameters", "updates to parameters are forbidden."),
        ("provisioner", "updates to provisioner are forbidden."),
        ("reclaimPolicy", "updates to reclaimPolicy are forbidden."),
    ] {
        if some(new, key) != some(old, key) {
            errs.push(FieldError::forbidden(key, detail));
        }
    }
    check::immutable(errs, new, old, "volumeBindingMode", &Path::new(""));
}

/// Validates a term of `allowedTopologies` and returns it in a form that can be compared.
fn topology_term<'a>(errs: &mut Errors, term: &'a Value, path: &Path) -> BTreeMap<&'a str, BTreeSet<&'a str>> {
    let mut by_key = BTreeMap::new();
    for (requirement, at) in indexed(term, "matchLabelExpressions", path) {
        let key = text(requirement, "key");
        let mut values = BTreeSet::new();
        if list(requirement, "values").is_empty() {
            errs.push(FieldError::required(at.child("values"), ""));
        }
        for (i, value) in strings(requirement, "values").enumerate() {
            if !values.insert(value) {
                errs.push(FieldError::duplicate(at.child("values").index(i), value));
            }
        }
        formatted(errs, requirement, "key", &at, names::qualified_name);
        if by_key.insert(key, values).is_some() {
            errs.push(FieldError::duplicate(at.child("key"), key));
        }
    }
    by_key
}

/// The `parameters` of a StorageClass or VolumeAttributesClass.
pub(crate) fn parameters(errs: &mut Errors, obj: &Value) {
    const COUNT_MAX: usize = 512;
    const BYTES_MAX: usize = 256 * 1024;
    at_most(errs, obj, "parameters", &Path::new(""), COUNT_MAX);
    let parameters = || entries(obj, "parameters").map(|(key, value)| (key, value.as_str().unwrap_or_default()));
    if parameters().any(|(key, _)| key.is_empty()) {
        errs.push(FieldError::invalid("parameters", "", "field can not be empty."));
    }
    if parameters().map(|(key, value)| key.len() + value.len()).sum::<usize>() > BYTES_MAX {
        errs.push(FieldError::too_long("parameters", BYTES_MAX));
    }
}
