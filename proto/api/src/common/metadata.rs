//! Object metadata validation: names, labels, annotations, owner references, finalizers and immutable fields.

use super::check::{Errors, IMMUTABLE, NEGATIVE, Path, entries, flag, invalid_all, invalid_among, text};
use crate::field_error::FieldError;
use skiff_json::{Map, Value};
use skiff_objects::api_version::split_api_version;
use skiff_types::meta::{self, names};

/// Validates an object name and returns error messages. The flag is set for a `generateName` prefix.
pub type NameRule = fn(&str, bool) -> Vec<String>;

/// Maximum total size of all annotations, in bytes.
const ANNOTATIONS_MAX: usize = 256 * 1024;
/// Groups in which upstream accepts finalizers without a domain.
const UNQUALIFIED_FINALIZER_GROUPS: [&str; 4] =
    ["admissionregistration.k8s.io", "apiextensions.k8s.io", "apiregistration.k8s.io", "node.k8s.io"];
const STANDARD_FINALIZERS: [&str; 3] = ["kubernetes", "foregroundDeletion", "orphan"];

pub(crate) fn subdomain(name: &str, is_prefix: bool) -> Vec<String> {
    if is_prefix { names::dns1123_subdomain(&names::mask_trailing_dash(name)) } else { names::dns1123_subdomain(name) }
}

pub(crate) fn label(name: &str, is_prefix: bool) -> Vec<String> {
    if is_prefix { names::dns1123_label(&names::mask_trailing_dash(name)) } else { names::dns1123_label(name) }
}

/// RBAC kinds accept any valid path segment.
pub(crate) fn segment(name: &str, is_prefix: bool) -> Vec<String> {
    if is_prefix && matches!(name, "." | "..") { Vec::new() } else { names::path_segment(name) }
}

pub(crate) fn create(errors: &mut Errors, is_namespaced: bool, object: &Value, rule: NameRule) {
    let path = Path::new("metadata");
    let generate_name = meta::generate_name(object);
    if !generate_name.is_empty() {
        invalid_all(errors, &path.child("generateName"), generate_name, rule(generate_name, true));
    }

    let name = meta::name(object);
    if name.is_empty() {
        errors.push(FieldError::required(path.child("name"), "name or generateName is required"));
    } else {
        invalid_all(errors, &path.child("name"), name, rule(name, false));
    }

    let namespace = meta::namespace(object);
    if is_namespaced {
        if namespace.is_empty() {
            errors.push(FieldError::required(path.child("namespace"), ""));
        } else {
            invalid_all(errors, &path.child("namespace"), namespace, names::dns1123_label(namespace));
        }
    } else if !namespace.is_empty() {
        errors.push(FieldError::forbidden(path.child("namespace"), "this kind has no namespaces"));
    }

    if meta::generation(object) < 0 {
        errors.push(FieldError::invalid(path.child("generation"), meta::generation(object), NEGATIVE));
    }
    labels(errors, meta::labels(object), &path.child("labels"));
    annotations(errors, meta::annotations(object), &path.child("annotations"));
    owners(errors, object, &path.child("ownerReferences"));
    finalizers(errors, object, &path.child("finalizers"));
    finalizer_domains(errors, object);
}

/// The rules for new objects that most kinds also apply to an update.
pub(crate) fn revalidate(errors: &mut Errors, object: &Value, rule: NameRule) {
    let generate_name = meta::generate_name(object);
    if !generate_name.is_empty() {
        invalid_all(errors, &Path::new("metadata.generateName"), generate_name, rule(generate_name, true));
    }
    finalizer_domains(errors, object);
}

/// Validates a claim template's metadata, which may have only labels and annotations.
pub(crate) fn of_template(errors: &mut Errors, template: &Value, path: &Path) {
    let path = path.child("metadata");
    labels(errors, meta::labels(template), &path.child("labels"));
    annotations(errors, meta::annotations(template), &path.child("annotations"));
    for (key, value) in entries(template, "metadata") {
        if !matches!(key, "labels" | "annotations") && !value.is_null() {
            // Upstream derives the path from the Go field `UID`.
            errors.push(FieldError::forbidden(path.child(if key == "uid" { "uID" } else { key }), "cannot be set"));
        }
    }
}

pub(crate) fn update(errors: &mut Errors, new: &Value, old: &Value) {
    update_common(errors, new, old);
    let generate_name = meta::generate_name(new);
    invalid_all(errors, &Path::new("metadata.generateName"), generate_name, segment(generate_name, true));
    finalizers(errors, new, &Path::new("metadata").child("finalizers"));
    // Upstream checks a Lease's finalizers only on create.
    if meta::kind(new) != "Lease" {
        finalizer_domains(errors, new);
    }
}

/// Update rules that apply to every kind.
pub(crate) fn update_common(errors: &mut Errors, new: &Value, old: &Value) {
    let path = Path::new("metadata");
    if meta::is_being_deleted(old) {
        let old_finalizers = meta::finalizers(old);
        let added: Vec<String> = meta::finalizers(new)
            .into_iter()
            .filter(|finalizer| !old_finalizers.contains(finalizer))
            .map(skiff_objects::quote::go_quote)
            .collect();
        if !added.is_empty() {
            let detail = format!(
                "no new finalizers can be added if the object is being deleted, found new finalizers []string{{{}}}",
                added.join(", ")
            );
            errors.push(FieldError::forbidden(path.child("finalizers"), detail));
        }
    }

    for key in ["name", "namespace", "uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds"] {
        let old_value = meta::at(old, &["metadata", key]);
        let new_value = meta::at(new, &["metadata", key]);
        let non_empty =
            |value: Option<&Value>| value.filter(|value| !value.is_null() && value.as_str() != Some("")).cloned();
        if non_empty(old_value) != non_empty(new_value) {
            errors.push(FieldError::invalid(path.child(key), new_value.cloned().unwrap_or(Value::Null), IMMUTABLE));
        }
    }

    labels(errors, meta::labels(new), &path.child("labels"));
    annotations(errors, meta::annotations(new), &path.child("annotations"));
    owners(errors, new, &path.child("ownerReferences"));
}

pub(crate) fn labels(errors: &mut Errors, labels: Option<&Map>, path: &Path) {
    let mut sorted: Vec<(&String, &Value)> = labels.into_iter().flatten().collect();
    sorted.sort_by_key(|(key, _)| *key);
    for (key, value) in sorted {
        invalid_all(errors, path, key.clone(), names::qualified_name(key));
        let value = value.as_str().unwrap_or_default();
        invalid_all(errors, path, value, names::label_value(value));
    }
}

pub(crate) fn annotations(errors: &mut Errors, annotations: Option<&Map>, path: &Path) {
    let mut size = 0;
    let mut sorted: Vec<(&String, &Value)> = annotations.into_iter().flatten().collect();
    sorted.sort_by_key(|(key, _)| *key);
    for (key, value) in sorted {
        invalid_all(errors, path, key.clone(), names::qualified_name(&key.to_lowercase()));
        size += key.len() + value.as_str().map_or(0, str::len);
    }
    if size > ANNOTATIONS_MAX {
        errors.push(FieldError::too_long(path, ANNOTATIONS_MAX));
    }
}

fn owners(errors: &mut Errors, object: &Value, path: &Path) {
    let owners = meta::owner_references(object);
    let mut controller: Option<String> = None;
    for owner in owners {
        let (group, version) = split_api_version(text(owner, "apiVersion"));
        if version.is_empty() || text(owner, "apiVersion").matches('/').count() > 1 {
            let detail = "must have the form VERSION or GROUP/VERSION";
            errors.push(FieldError::invalid(path.child("apiVersion"), text(owner, "apiVersion"), detail));
        }
        for key in ["kind", "name", "uid"] {
            if text(owner, key).is_empty() {
                errors.push(FieldError::invalid(path.child(key), "", "must not be empty"));
            }
        }

        if group.is_empty() && version == "v1" && text(owner, "kind") == "Event" {
            let detail = "/v1, Kind=Event is disallowed from being an owner";
            errors.push(FieldError::invalid(path, owner.clone(), detail));
        }
        if flag(owner, "controller") {
            let name = format!("{}/{}", text(owner, "kind"), text(owner, "name"));
            match &controller {
                Some(first) => {
                    let detail = format!(
                        "Only one reference can have Controller set to true. Found \"true\" in references for {first} and {name}"
                    );
                    invalid_among(errors, path, owners, detail);
                }
                None => controller = Some(name),
            }
        }
    }
}

fn finalizers(errors: &mut Errors, object: &Value, path: &Path) {
    let finalizers = meta::finalizers(object);
    for name in &finalizers {
        invalid_all(errors, path, *name, names::qualified_name(name));
    }
    if finalizers.contains(&"orphan") && finalizers.contains(&"foregroundDeletion") {
        let detail = "finalizer orphan and foregroundDeletion cannot be both set";
        errors.push(FieldError::invalid(path, skiff_json::json!(finalizers), detail));
    }
}

fn finalizer_domains(errors: &mut Errors, object: &Value) {
    let finalizers = meta::finalizers(object);
    let path = Path::new("metadata.finalizers");
    let (group, _) = split_api_version(meta::api_version(object));
    // Custom kinds have legacy finalizers without a domain, and so does CRD cleanup.
    let requires_domain = crate::schema::is_builtin_group(group) && !UNQUALIFIED_FINALIZER_GROUPS.contains(&group);

    for (i, name) in finalizers.iter().enumerate().filter(|_| requires_domain) {
        if !name.contains('/') && !STANDARD_FINALIZERS.contains(name) {
            let detail = "name is neither a standard finalizer name nor is it fully qualified";
            errors.push(FieldError::invalid(path.index(i), *name, detail));
        }
    }
}

/// Validates an entry of a namespace's `spec.finalizers`.
pub(crate) fn namespace_finalizer(errors: &mut Errors, name: &Value, path: &Path) {
    let name = name.as_str().unwrap_or_default();
    invalid_all(errors, path, name, names::qualified_name(name));
    if !name.contains('/') && !STANDARD_FINALIZERS.contains(&name) {
        let detail = "name is neither a standard finalizer name nor is it fully qualified";
        errors.push(FieldError::invalid(path, name, detail));
    }
}

/// For kinds whose name is derived from their spec, `generateName` must equal that name.
pub(crate) fn fixed_prefix(errors: &mut Errors, object: &Value, name: &str) {
    let prefix = meta::generate_name(object);
    if !prefix.is_empty() && prefix != name {
        errors.push(FieldError::invalid("metadata.generateName", prefix, format!("must be {name:?} or empty")));
    }
}
