//! Validation of well-known pod annotations: mirror pods, deletion cost, tolerations, and legacy seccomp and AppArmor
//! profiles.

use super::{all_containers, scheduling};
use crate::common::check::{Errors, Path, entries, field, local_descending_path, some, text};
use crate::field_error::FieldError;
use crate::strategy::pod::{APP_ARMOR_PREFIX, profile_of_annotation};
use skiff_json::Value;
use skiff_types::meta;
use std::collections::HashSet;

pub(super) const MIRROR: &str = "kubernetes.io/config.mirror";
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";
const TOLERATIONS: &str = "scheduler.alpha.kubernetes.io/tolerations";
const SECCOMP_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_PREFIX: &str = "container.seccomp.security.alpha.kubernetes.io/";

fn annotations(pod: &Value) -> impl Iterator<Item = (&str, &str)> {
    entries(field(pod, "metadata"), "annotations").map(|(key, value)| (key, value.as_str().unwrap_or_default()))
}

/// Validates the annotations of a pod or a pod template; `path` is that of the annotations.
pub(super) fn values(errors: &mut Errors, pod: &Value, path: &Path) {
    let spec = field(pod, "spec");
    let mut containers: Option<HashSet<&str>> = None;
    for (key, value) in annotations(pod) {
        let mut invalid = |detail: &str| errors.push(FieldError::invalid(path.key(key), value, detail));
        if let Some(container) = key.strip_prefix(APP_ARMOR_PREFIX) {
            let names = || all_containers(spec, path).map(|(container, _)| text(container, "name"));
            let container_names = containers.get_or_insert_with(|| names().collect());
            if !container_names.contains(container) {
                invalid("container not found");
            }
            if !value.is_empty() && profile_of_annotation(value).is_none() {
                invalid("invalid AppArmor profile name: use runtime/default, unconfined or localhost/NAME");
            }
        } else if key == MIRROR && text(spec, "nodeName").is_empty() {
            invalid("a mirror pod needs spec.nodeName");
        } else if key == DELETION_COST && !is_deletion_cost(value) {
            invalid("must be a whole number that fits into 32 bits");
        } else if key == TOLERATIONS && !value.is_empty() {
            match skiff_json::from_str::<Vec<Value>>(value) {
                Ok(tolerations) => scheduling::tolerations(errors, &tolerations, &path.child(key)),
                Err(error) => errors.push(FieldError::invalid(path, key, error.to_string())),
            }
        } else if key == SECCOMP_POD || key.starts_with(SECCOMP_PREFIX) {
            if let Some(file) = value.strip_prefix("localhost/") {
                local_descending_path(errors, file, &path.child(key));
            } else if seccomp_profile(value).is_none() {
                errors.push(FieldError::invalid(
                    path.child(key),
                    value,
                    "use runtime/default, unconfined or localhost/PATH",
                ));
            }
        }
    }
}

fn is_deletion_cost(value: &str) -> bool {
    value.parse::<i32>().is_ok() && (value == "0" || !value.starts_with(['+', '0']))
}

fn seccomp_profile(annotation: &str) -> Option<Value> {
    profile_of_annotation(if annotation == "docker/default" { "runtime/default" } else { annotation })
}

/// A profile that is given both as an annotation and as a field must be the same in both.
pub(super) fn match_fields(errors: &mut Errors, pod: &Value, spec_path: &Path) {
    if meta::annotations(pod).is_none() {
        return;
    }

    let spec = field(pod, "spec");
    let mut compare =
        |annotated: Option<Option<Value>>, field_profile: Option<&Value>, parent_path: &Path, key: &str| {
            let (Some(annotated), Some(field_profile)) = (annotated, field_profile) else { return };
            if !matches!(text(field_profile, "type"), "Localhost" | "RuntimeDefault" | "Unconfined") {
                return;
            }
            let annotated = annotated.unwrap_or_default();
            let parts: &[&str] =
                if text(field_profile, "type") == "Localhost" { &["type", "localhostProfile"] } else { &["type"] };
            if let Some(part) = parts.iter().find(|part| some(&annotated, part) != some(field_profile, part)) {
                let part_path = parent_path.child("securityContext").child(key).child(part);
                errors.push(FieldError::forbidden(part_path, "must match the profile in the annotation"));
            }
        };

    let profile = |parent, key| some(field(parent, "securityContext"), key);
    let annotated = meta::annotation(pod, SECCOMP_POD).map(seccomp_profile);
    compare(annotated, profile(spec, "seccompProfile"), spec_path, "seccompProfile");

    let is_windows = meta::str_at(spec, &["os", "name"]) == "windows";
    for (container, container_path) in all_containers(spec, spec_path) {
        let annotation = |prefix: &str| meta::annotation(pod, &format!("{prefix}{}", text(container, "name")));
        compare(
            annotation(SECCOMP_PREFIX).map(seccomp_profile),
            profile(container, "seccompProfile"),
            &container_path,
            "seccompProfile",
        );
        let field_profile =
            profile(container, "appArmorProfile").or(profile(spec, "appArmorProfile")).filter(|_| !is_windows);
        compare(
            annotation(APP_ARMOR_PREFIX).map(profile_of_annotation),
            field_profile,
            &container_path,
            "appArmorProfile",
        );
    }
}

/// The mirror pod and AppArmor annotations are immutable: admission checks AppArmor profiles on create, and a node
/// deletes a mirror pod that has no manifest.
pub(super) fn update(errors: &mut Errors, new: &Value, old: &Value) {
    let mut reject_changes = |from: &Value, to: &Value, is_removal: bool| {
        for (key, value) in annotations(from) {
            let subject = match key {
                MIRROR => "mirror pod annotation",
                key if key.starts_with(APP_ARMOR_PREFIX) => "AppArmor annotations",
                _ => continue,
            };
            let verb = match meta::annotation(to, key) {
                other if is_removal && other != Some(value) => "remove or update",
                None => "add",
                Some(_) => continue,
            };
            let detail = format!("may not {verb} {subject}");
            errors.push(FieldError::forbidden(Path::new("metadata.annotations").key(key), detail));
        }
    };

    reject_changes(old, new, true);
    reject_changes(new, old, false);
}
