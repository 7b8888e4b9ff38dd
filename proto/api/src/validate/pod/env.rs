//! Validation of environment variables and their sources.

use crate::common::check::{self, Errors, Path, field, invalid_all, list, required, required_formatted, some, text};
use crate::field_error::FieldError;
use skiff_json::Value;
use skiff_types::meta::names;
use skiff_types::quantity::Quantity;
use std::collections::HashMap;

/// Pod fields allowed in an environment variable.
const ENV_FIELDS: [&str; 9] = [
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];
/// Pod fields allowed in a downward API volume.
pub(crate) const VOLUME_FIELDS: [&str; 5] =
    ["metadata.annotations", "metadata.labels", "metadata.name", "metadata.namespace", "metadata.uid"];
/// All fields known to the downward API.
const KNOWN_FIELDS: [&str; 14] = [
    "metadata.annotations",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.restartPolicy",
    "spec.schedulerName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.phase",
    "status.podIP",
    "status.podIPs",
];
const RESOURCE_FIELDS: [&str; 6] = [
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];
const HUGE_PAGES: [&str; 2] = ["limits.hugepages-", "requests.hugepages-"];

pub(crate) fn env(errors: &mut Errors, container: &Value, path: &Path) {
    for (i, variable) in list(container, "env").iter().enumerate() {
        let variable_path = path.index(i);
        if required(errors, variable, "name", &variable_path) {
            let name = text(variable, "name");
            invalid_all(errors, &variable_path.child("name"), name, names::env_var_name(name));
        }
        if let Some(source) = some(variable, "valueFrom") {
            value_from(errors, variable, source, &variable_path.child("valueFrom"));
        }
    }
}

fn value_from(errors: &mut Errors, variable: &Value, source: &Value, path: &Path) {
    let mut source_count = 0;
    if let Some(selector) = some(source, "fieldRef") {
        source_count += 1;
        object_field(errors, selector, &ENV_FIELDS, &path.child("fieldRef"));
    }
    if let Some(selector) = some(source, "resourceFieldRef") {
        source_count += 1;
        resource_field(errors, selector, false, &path.child("resourceFieldRef"));
    }
    for reference in ["configMapKeyRef", "secretKeyRef"] {
        if let Some(key) = some(source, reference) {
            source_count += 1;
            key_selector(errors, key, &path.child(reference));
        }
    }
    if let Some(file) = some(source, "fileKeyRef") {
        source_count += 1;
        let reference_path = path.child("fileKeyRef");
        required_formatted(errors, file, "key", &reference_path, names::env_var_name);
        required_formatted(errors, file, "volumeName", &reference_path, names::dns1123_label);
        if required(errors, file, "path", &reference_path) {
            check::local_non_reserved_path(errors, text(file, "path"), &reference_path.child("path"));
        }
    }

    let problem = match source_count {
        0 => "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or `fileKeyRef`",
        _ if !text(variable, "value").is_empty() => "may not be specified when `value` is not empty",
        1 => return,
        _ => "may not have more than one field specified at a time",
    };
    errors.push(FieldError::invalid(path, "", problem));
}

pub(crate) fn object_field(errors: &mut Errors, field: &Value, allowed: &[&str], path: &Path) {
    if !required(errors, field, "apiVersion", path) || !required(errors, field, "fieldPath", path) {
        return;
    }

    let selector_path = path.child("fieldPath");
    let version = text(field, "apiVersion");
    let name = text(field, "fieldPath");
    let subscripted = name.strip_suffix("']").and_then(|rest| rest.split_once("['"));
    if version != "v1" {
        let detail = format!("error converting fieldPath: unsupported pod version: {version}");
        errors.push(FieldError::invalid(selector_path, name, detail));
        return;
    }

    if let Some((stem, key)) = subscripted {
        match stem {
            "metadata.annotations" => invalid_all(errors, path, key, names::qualified_name(&key.to_lowercase())),
            "metadata.labels" => invalid_all(errors, path, key, names::qualified_name(key)),
            _ => {
                let detail = format!("error converting fieldPath: field label does not support subscript: {name}");
                errors.push(FieldError::invalid(selector_path, name, detail));
            }
        }
        return;
    }

    let name = if name == "spec.host" { "spec.nodeName" } else { name };
    if !KNOWN_FIELDS.contains(&name) {
        let detail = format!("error converting fieldPath: field label not supported: {name}");
        errors.push(FieldError::invalid(selector_path, name, detail));
    } else if !allowed.contains(&name) {
        errors.push(FieldError::not_supported(selector_path, name, allowed));
    }
}

pub(crate) fn resource_field(errors: &mut Errors, field: &Value, needs_container: bool, path: &Path) {
    let resource = text(field, "resource");
    let is_supported =
        RESOURCE_FIELDS.contains(&resource) || HUGE_PAGES.iter().any(|prefix| resource.starts_with(prefix));
    if needs_container && text(field, "containerName").is_empty() {
        errors.push(FieldError::required(path.child("containerName"), ""));
    } else if resource.is_empty() {
        errors.push(FieldError::required(path.child("resource"), ""));
    } else if !is_supported {
        errors.push(FieldError::not_supported(path.child("resource"), resource, &RESOURCE_FIELDS));
    }

    let Some(divisor) = some(field, "divisor").and_then(Quantity::from_value).filter(|quantity| !quantity.is_zero())
    else {
        return;
    };
    let divisor_text = divisor.to_string();
    let (allowed, supported): (&[&str], &str) = match resource {
        "limits.cpu" | "requests.cpu" => (&["1m", "1"], "1m and 1 are supported with the cpu resource"),
        _ if !is_supported => return,
        _ => (
            &["1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei"],
            "1, 1k, 1M, 1G, 1T, 1P, 1E, 1Ki, 1Mi, 1Gi, 1Ti, 1Pi, 1Ei are supported with the memory resource",
        ),
    };
    if !allowed.contains(&divisor_text.as_str()) {
        errors.push(FieldError::invalid(path.child("divisor"), resource, format!("only divisor's values {supported}")));
    }
}

fn key_selector(errors: &mut Errors, selector: &Value, path: &Path) {
    if required(errors, selector, "name", path) {
        let name = text(selector, "name");
        invalid_all(errors, &path.child("name"), name, names::dns1123_subdomain(name));
    }
    if required(errors, selector, "key", path) {
        let key = text(selector, "key");
        invalid_all(errors, &path.child("key"), key, names::config_map_key(key));
    }
}

pub(crate) fn env_from(errors: &mut Errors, container: &Value, path: &Path) {
    for (i, source) in list(container, "envFrom").iter().enumerate() {
        let source_path = path.index(i);
        let prefix = text(source, "prefix");
        if !prefix.is_empty() {
            invalid_all(errors, &source_path.child("prefix"), prefix, names::env_var_name(prefix));
        }

        let mut source_count = 0;
        for reference in ["configMapRef", "secretRef"] {
            if let Some(object_ref) = some(source, reference) {
                source_count += 1;
                if required(errors, object_ref, "name", &source_path.child(reference)) {
                    let name = text(object_ref, "name");
                    invalid_all(
                        errors,
                        &source_path.child(reference).child("name"),
                        name,
                        names::dns1123_subdomain(name),
                    );
                }
            }
        }
        match source_count {
            0 => errors.push(FieldError::invalid(path, "", "must specify one of: `configMapRef` or `secretRef`")),
            1 => {}
            _ => errors.push(FieldError::invalid(path, "", "has both `configMapRef` and `secretRef`; split it in two")),
        }
    }
}

/// Variables are read only from files in the pod's `emptyDir` volumes.
pub(super) fn file_volumes(errors: &mut Errors, spec: &Value, path: &Path) {
    let volumes: HashMap<_, _> = list(spec, "volumes").iter().map(|volume| (text(volume, "name"), volume)).collect();
    for (container, container_path) in super::all_containers(spec, path) {
        for (i, variable) in list(container, "env").iter().enumerate() {
            let Some(file) = some(field(variable, "valueFrom"), "fileKeyRef") else { continue };
            let name = text(file, "volumeName");
            let volume_name_path = container_path.child("env").index(i).child("valueFrom.fileKeyRef.volumeName");
            match volumes.get(name) {
                None => errors.push(FieldError::not_found(volume_name_path, name)),
                Some(volume) if some(volume, "emptyDir").is_some() => {}
                Some(_) => errors.push(FieldError::invalid(volume_name_path, name, "must name an emptyDir volume")),
            }
        }
    }
}
