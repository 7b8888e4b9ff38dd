//! Pod update validation. Images, deadlines and added tolerations are mutable, as are some scheduling fields while the
//! pod is gated.

use super::{annotations, common_rules};
use crate::common::check::{Errors, Path, int, list, required, some, text, texts};
use crate::common::metadata;
use crate::field_error::FieldError;
use skiff_json::{Map, Value};
use skiff_types::meta;
use std::collections::HashSet;

const IMMUTABLE_SPEC: &str = "pod updates may not change fields other than `spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";

pub(crate) fn update(errors: &mut Errors, new: &Value, old: &Value) {
    metadata::update(errors, new, old);
    metadata::revalidate(errors, new, metadata::subdomain);
    annotations::update(errors, new, old);

    let new_spec = &new["spec"];
    let old_spec = &old["spec"];
    // The stored pod has every error of an unchanged spec too, so none is reported. `ratchet` finds those errors by
    // passing the stored pod as both versions.
    if new_spec == old_spec && !std::ptr::eq(new, old) && meta::annotation(new, annotations::MIRROR).is_none() {
        return annotations::values(errors, new, &Path::new("metadata.annotations"));
    }

    common_rules(errors, new);
    if new_spec == old_spec {
        return;
    }

    let path = Path::new("spec");
    for name in ["containers", "initContainers"] {
        if list(new_spec, name).len() != list(old_spec, name).len() {
            errors.push(FieldError::forbidden(path.child(name), "pod updates may not add or remove containers"));
            return;
        }
        for (i, container) in list(new_spec, name).iter().enumerate() {
            required(errors, container, "image", &path.child(name).index(i));
        }
    }

    let error_count = errors.len();
    deadline(errors, new_spec, old_spec, &path);
    if errors.len() > error_count && some(new_spec, "activeDeadlineSeconds").is_some() {
        return;
    }

    let is_gated = !list(old_spec, "schedulingGates").is_empty();
    gates(errors, new_spec, old_spec, &path);
    toleration_changes(errors, new_spec, old_spec, &path);

    let mut reverted = new_spec.as_object().cloned().unwrap_or_default();
    for name in ["containers", "initContainers"] {
        keep_images(&mut reverted, name, old_spec);
    }
    let mut mutable_fields = vec!["activeDeadlineSeconds", "tolerations", "schedulingGates"];
    let was_negative = int(old_spec, "terminationGracePeriodSeconds").is_some_and(|seconds| seconds < 0);
    if was_negative && int(new_spec, "terminationGracePeriodSeconds") == Some(1) {
        mutable_fields.push("terminationGracePeriodSeconds");
    }
    if is_gated {
        selector_while_gated(errors, new_spec, old_spec, &path);
        mutable_fields.push("nodeSelector");
        let is_same = |key: &str| meta::at(new_spec, &["affinity", key]) == meta::at(old_spec, &["affinity", key]);
        if is_same("podAffinity") && is_same("podAntiAffinity") {
            mutable_fields.push("affinity");
        }
    }

    for key in mutable_fields {
        match old_spec.get(key) {
            Some(value) => reverted.insert(key.to_string(), value.clone()),
            None => reverted.shift_remove(key),
        };
    }
    if Value::Object(reverted) != *old_spec {
        errors.push(FieldError::forbidden(&path, IMMUTABLE_SPEC));
    }
}

fn keep_images(spec: &mut Map, name: &str, old: &Value) {
    let Some(containers) = spec.get_mut(name).and_then(Value::as_array_mut) else { return };
    for (container, old) in containers.iter_mut().zip(list(old, name)) {
        if let (Some(map), Some(image)) = (container.as_object_mut(), old.get("image")) {
            map.insert("image".into(), image.clone());
        }
    }
}

fn deadline(errors: &mut Errors, new: &Value, old: &Value, path: &Path) {
    let deadline_path = path.child("activeDeadlineSeconds");
    match (int(new, "activeDeadlineSeconds"), int(old, "activeDeadlineSeconds")) {
        (Some(new_deadline), old_deadline) => {
            if !(0..=i64::from(i32::MAX)).contains(&new_deadline) {
                errors.push(FieldError::invalid(
                    &deadline_path,
                    new_deadline,
                    "must be between 0 and 2147483647, inclusive",
                ));
            } else if old_deadline.is_some_and(|old_deadline| old_deadline < new_deadline) {
                errors.push(FieldError::invalid(
                    &deadline_path,
                    new_deadline,
                    "must be less than or equal to previous value",
                ));
            }
        }
        (None, Some(_)) => {
            errors.push(FieldError::invalid(&deadline_path, Value::Null, "cannot be removed once it is set"));
        }
        (None, None) => {}
    }
}

fn gates(errors: &mut Errors, new: &Value, old: &Value, path: &Path) {
    let old_gates = texts(list(old, "schedulingGates"), "name");
    let mut seen = HashSet::new();
    // A name that is repeated is reported at its last index.
    for (i, gate) in list(new, "schedulingGates").iter().enumerate().rev() {
        let name = text(gate, "name");
        if !old_gates.contains(&name) && seen.insert(name) {
            let detail = format!("only deletion is allowed, but found new scheduling gate '{name}'");
            errors.push(FieldError::forbidden(path.child("schedulingGates").index(i).child("name"), detail));
        }
    }
}

/// Existing tolerations must remain, and only their `tolerationSeconds` may change.
fn toleration_changes(errors: &mut Errors, new: &Value, old: &Value, path: &Path) {
    let immutable_part = |toleration| ["key", "operator", "value", "effect"].map(|key| text(toleration, key));
    let remaining: HashSet<_> = list(new, "tolerations").iter().map(immutable_part).collect();
    if !list(old, "tolerations").iter().all(|toleration| remaining.contains(&immutable_part(toleration))) {
        let detail = "tolerations can be added, but an existing one can change only its tolerationSeconds";
        errors.push(FieldError::forbidden(path.child("tolerations"), detail));
    }
}

/// A gated pod's node selection may be narrowed but not widened.
fn selector_while_gated(errors: &mut Errors, new: &Value, old: &Value, path: &Path) {
    let new_selector = meta::map_at(new, &["nodeSelector"]);
    let old_selector = meta::map_at(old, &["nodeSelector"]);
    for (key, value) in old_selector.into_iter().flatten() {
        if new_selector.and_then(|selector| selector.get(key)) != Some(value) {
            let detail = "only additions are allowed to spec.nodeSelector (no mutations or deletions)";
            errors.push(FieldError::invalid(
                path.child("nodeSelector"),
                Value::Object(new_selector.cloned().unwrap_or_default()),
                detail,
            ));
            break;
        }
    }

    let required = ["affinity", "nodeAffinity", "requiredDuringSchedulingIgnoredDuringExecution", "nodeSelectorTerms"];
    let new_terms = meta::list_at(new, &required);
    let old_terms = meta::list_at(old, &required);
    if old_terms.is_empty() {
        return;
    }
    let required_path = path.child(&required.join("."));
    if new_terms.len() != old_terms.len() {
        let detail = "the number of terms cannot change once there are any";
        errors.push(FieldError::invalid(required_path, Value::Array(new_terms.to_vec()), detail));
        return;
    }
    for (i, (new_term, old_term)) in new_terms.iter().zip(old_terms).enumerate() {
        for list_name in ["matchExpressions", "matchFields"] {
            let only_appends = list(new_term, list_name).starts_with(list(old_term, list_name));
            if !only_appends {
                let detail = "existing entries must stay; new ones can be appended";
                errors.push(FieldError::invalid(required_path.index(i), new_term.clone(), detail));
                break;
            }
        }
    }
}
