//! Validation of updates through the pod `resize` and `ephemeralcontainers` subresources.

use super::annotations::MIRROR;
use crate::common::check::{Errors, Path, entries, field, indexed, list, some, text};
use crate::field_error::FieldError;
use skiff_json::Value;
use skiff_objects::pod_resources::qos_class;
use skiff_types::meta;
use std::collections::{BTreeMap, HashMap};

/// The path of an error that concerns no field.
const NO_FIELD: &str = "[]";

pub(crate) fn resize(errors: &mut Errors, new: &Value, old: &Value) {
    let spec = field(new, "spec");
    let old_spec = field(old, "spec");
    let path = Path::new("spec");
    let is_static = meta::annotation(old, MIRROR).is_some();
    if is_static || meta::str_at(old_spec, &["os", "name"]) == "windows" {
        let pod_kind = if is_static { "static" } else { "windows" };
        *errors = vec![FieldError::forbidden(NO_FIELD, format!("{pod_kind} pods cannot be resized"))];
        return;
    }

    if qos_class(old) != qos_class(new) {
        errors.push(FieldError::invalid(&path, qos_class(old), "Pod QOS Class may not change as a result of resizing"));
    }
    if some(old_spec, "resources").is_some() && some(spec, "resources").is_none() {
        errors.push(FieldError::forbidden(path.child("resources"), "pod-level resources cannot be removed"));
    } else if !check_resized_resources(errors, spec, old_spec, &path, "pod-level resource") {
        errors.push(FieldError::forbidden(&path, "only cpu and memory resources are mutable at pod-level"));
    }
    if !check_same_containers(errors, spec, old_spec, &path) {
        return;
    }

    for name in ["initContainers", "containers"] {
        for ((container, container_path), old_container) in indexed(spec, name, &path).zip(list(old_spec, name)) {
            let is_valid = check_resized_resources(errors, container, old_container, &container_path, "resource")
                && some(container, "resizePolicy") == some(old_container, "resizePolicy");
            match (is_valid, name) {
                (true, "containers") => {}
                (false, "containers") => {
                    errors.push(FieldError::forbidden(&path, "only cpu and memory resources are mutable"))
                }
                (false, _) => {
                    let detail = "only cpu and memory resources for init or sidecar containers are mutable";
                    errors.push(FieldError::forbidden(container_path, detail));
                }
                (true, _) => {
                    let needs_restart = list(container, "resizePolicy")
                        .iter()
                        .any(|policy| text(policy, "restartPolicy") == "RestartContainer");
                    if needs_restart && container != old_container && text(container, "restartPolicy") != "Always" {
                        let detail =
                            "non-sidecar init containers with a resize policy of RestartContainer cannot be resized";
                        errors.push(FieldError::forbidden(container_path, detail));
                    }
                }
            }
        }
    }
}

fn check_same_containers(errors: &mut Errors, spec: &Value, old_spec: &Value, path: &Path) -> bool {
    let error_count = errors.len();
    for name in ["containers", "initContainers"] {
        if list(spec, name).len() != list(old_spec, name).len() {
            errors
                .push(FieldError::forbidden(path.child(name), format!("a resize cannot change the number of {name}")));
            continue;
        }
        for ((container, container_path), old_container) in indexed(spec, name, path).zip(list(old_spec, name)) {
            if text(container, "name") != text(old_container, "name") {
                let detail = format!("a resize cannot change the names or the order of {name}");
                errors.push(FieldError::forbidden(container_path.child("name"), detail));
            }
        }
    }
    errors.len() == error_count
}

/// Reports removed requests and limits of a container or pod. Returns whether its resources differ only in CPU and
/// memory.
fn check_resized_resources(errors: &mut Errors, new: &Value, old: &Value, path: &Path, subject: &str) -> bool {
    let new = field(new, "resources");
    let old = field(old, "resources");

    let mut is_same = some(new, "claims") == some(old, "claims");
    for key in ["requests", "limits"] {
        if entries(old, key).any(|(name, _)| some(field(new, key), name).is_none()) {
            let detail = format!("{subject} {key} cannot be removed");
            errors.push(FieldError::forbidden(path.child("resources").child(key), detail));
        }
        let immutable_part = |resources| {
            entries(resources, key).filter(|(name, _)| !matches!(*name, "cpu" | "memory")).collect::<BTreeMap<_, _>>()
        };
        is_same &= immutable_part(new) == immutable_part(old);
    }
    is_same
}

pub(crate) fn ephemeral_containers(errors: &mut Errors, new: &Value, old: &Value) {
    if meta::annotation(old, MIRROR).is_some() {
        *errors = vec![FieldError::forbidden(NO_FIELD, "a mirror pod cannot get ephemeral containers")];
        return;
    }

    let ephemeral_containers = |pod| {
        meta::list_at(pod, &["spec", "ephemeralContainers"])
            .iter()
            .map(|container| (text(container, "name"), container))
    };
    let new_containers: HashMap<&str, &Value> = ephemeral_containers(new).collect();

    for (name, container) in ephemeral_containers(old) {
        let verb = match new_containers.get(name) {
            None => "removed",
            Some(new_container) if *new_container != container => "changed",
            Some(_) => continue,
        };
        let detail = format!("existing ephemeral containers {name:?} may not be {verb}\n");
        errors.push(FieldError::forbidden("spec.ephemeralContainers", detail));
    }
}
