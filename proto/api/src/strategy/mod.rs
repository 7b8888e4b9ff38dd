//! Create and update strategies: server-set fields and the fields that each kind of write may change.
//!
//! A strategy runs after decoding and defaulting, and before validation. It excludes the status from ordinary writes
//! and the spec from status writes, preserves identity, and increments `generation` when the desired state changes. The
//! API server allocates addresses, ports, names and UIDs.

pub(crate) mod certificates;
mod fields;
pub(crate) mod pod;
pub(crate) mod service;

use crate::registry::{Generation, Kind};
use skiff_json::Value;
use skiff_types::meta;

pub(crate) use fields::{set_member, set_or_remove};

/// Top-level fields that are not part of the desired state.
const NON_SPEC_FIELDS: &[&str] = &["apiVersion", "kind", "metadata", "status"];

/// Prepares a new object for validation. `metadata.uid` and any generated name must already be set, because a Job's
/// selector uses them.
pub fn prepare_for_create(kind: &Kind, object: &mut Value) {
    for field in ["deletionTimestamp", "deletionGracePeriodSeconds", "selfLink"] {
        meta::unset(object, field);
    }

    if kind.rules.generation() != Generation::Uncounted {
        meta::set(object, "generation", 1);
    }
    if kind.has_status() && !kind.rules.allows_status_on_create() {
        set_or_remove(object, "status", None);
    }

    kind.rules.prepare_create(object);
    normalize(kind, object, &Value::Null);
}

/// Restores the fields that an ordinary update must not change.
pub fn prepare_for_update(kind: &Kind, new: &mut Value, old: &Value) {
    keep_identity(new, old);
    if kind.has_status() {
        set_or_remove(new, "status", old.get("status").cloned());
    }
    kind.rules.prepare_update(new, old);
    normalize(kind, new, old);
    if bumps_generation(kind.rules.generation(), new, old) {
        meta::set(new, "generation", meta::generation(old).saturating_add(1));
    }
}

/// Restores everything except the status and the metadata that a status update may change.
pub fn prepare_for_status_update(kind: &Kind, new: &mut Value, old: &Value) {
    keep_identity(new, old);
    kind.rules.prepare_status_update(new, old);

    if let (Some(new), Some(old)) = (new.as_object_mut(), old.as_object()) {
        new.retain(|key, _| NON_SPEC_FIELDS.contains(&key.as_str()) || old.contains_key(key));
        for (key, value) in old.iter().filter(|(key, _)| !NON_SPEC_FIELDS.contains(&key.as_str())) {
            if new.get(key) != Some(value) {
                new.insert(key.clone(), value.clone());
            }
        }
    }

    normalize(kind, new, old);
}

/// Restores everything in a CertificateSigningRequest except its conditions.
pub fn prepare_for_approval(kind: &Kind, new: &mut Value, old: &Value) {
    keep_identity(new, old);
    certificates::approval(new, old);
    normalize(kind, new, old);
}

/// Restores everything in a pod except pod and container resources (`resize`).
pub fn prepare_for_resize(kind: &Kind, new: &mut Value, old: &Value) {
    let request = std::mem::replace(new, old.clone());
    set_member(new, "spec", "resources", meta::at(&request, &["spec", "resources"]).cloned());

    for list_key in ["containers", "initContainers"] {
        let requested_containers = meta::list_at(&request, &["spec", list_key]);
        // Validation rejects a changed container list, so it must see the change.
        if requested_containers.len() != meta::list_at(old, &["spec", list_key]).len() {
            set_or_remove(new, "spec", request.get("spec").cloned());
            break;
        }
        let containers = new.pointer_mut(&format!("/spec/{list_key}")).and_then(Value::as_array_mut);
        for (container, requested) in containers.into_iter().flatten().zip(requested_containers) {
            for key in ["name", "resources", "resizePolicy"] {
                set_or_remove(container, key, requested.get(key).cloned());
            }
        }
    }

    finish_pod_subresource(kind, new, &request, old);
}

/// Restores everything in a pod except its ephemeral containers.
pub fn prepare_for_ephemeral_containers(kind: &Kind, new: &mut Value, old: &Value) {
    let request = std::mem::replace(new, old.clone());
    set_member(new, "spec", "ephemeralContainers", meta::at(&request, &["spec", "ephemeralContainers"]).cloned());
    finish_pod_subresource(kind, new, &request, old);
}

/// Completes a pod subresource write: copies the request's version and managers, and increments `generation` if the
/// spec changed.
fn finish_pod_subresource(kind: &Kind, new: &mut Value, request: &Value, old: &Value) {
    for key in ["uid", "generateName", "deletionGracePeriodSeconds"] {
        if let Some(value) = meta::at(request, &["metadata", key]) {
            meta::set(new, key, value.clone());
        }
    }
    for key in ["resourceVersion", "managedFields"] {
        match meta::at(request, &["metadata", key]).cloned() {
            Some(value) => meta::set(new, key, value),
            None => meta::unset(new, key),
        }
    }

    normalize(kind, new, old);
    if new.get("spec") != old.get("spec") {
        meta::set(new, "generation", meta::generation(old).saturating_add(1));
    }
}

/// The deletion grace period in seconds. 0 deletes immediately. `requested` is the value in the request.
pub fn grace_period(kind: &Kind, object: &Value, requested: Option<i64>) -> i64 {
    kind.rules.grace_period(object, requested)
}

/// Whether a change increments `generation`.
fn bumps_generation(generation: Generation, new: &Value, old: &Value) -> bool {
    match generation {
        Generation::Uncounted => false,
        Generation::Of(paths) => paths.iter().any(|path| value_at(new, path) != value_at(old, path)),
        Generation::Intent => !meta::equal_except(new, old, NON_SPEC_FIELDS),
        Generation::Content => !meta::equal_except(new, old, &["apiVersion", "kind", "metadata"]),
    }
}

fn value_at<'a>(object: &'a Value, path: &str) -> Option<&'a Value> {
    path.split('.').try_fold(object, |parent, key| parent.get(key))
}

/// Preserves the UID, timestamps and generation.
fn keep_identity(new: &mut Value, old: &Value) {
    if meta::uid(new).is_empty() {
        keep_metadata(new, old, &["uid"]);
    }
    keep_metadata(new, old, &["creationTimestamp", "generation"]);
    if meta::is_being_deleted(old) {
        keep_metadata(new, old, &["deletionTimestamp"]);
    }
    if meta::at(new, &["metadata", "deletionGracePeriodSeconds"]).is_none_or(Value::is_null) {
        keep_metadata(new, old, &["deletionGracePeriodSeconds"]);
    }
    meta::unset(new, "selfLink");
}

/// For kinds whose status updates must not change user-set metadata.
pub(crate) fn keep_user_metadata(new: &mut Value, old: &Value) {
    keep_metadata(new, old, &["labels", "annotations", "finalizers", "ownerReferences", "deletionTimestamp"]);
}

pub(crate) fn keep_metadata(new: &mut Value, old: &Value, fields: &[&str]) {
    for field in fields {
        match meta::at(old, &["metadata", field]).cloned() {
            Some(value) => meta::set(new, field, value),
            None => meta::unset(new, field),
        }
    }
}

pub(crate) fn add_to_list(object: &mut Value, path: &[&str; 2], item: &str) {
    let mut list = meta::list_at(object, path).to_vec();
    if !list.iter().any(|existing| existing == item) {
        list.push(item.into());
        set_member(object, path[0], path[1], Some(Value::Array(list)));
    }
}

fn normalize(kind: &Kind, object: &mut Value, before: &Value) {
    if let Some(schema) = kind.schema() {
        schema.normalize_changes(object, before);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds;
    use skiff_json::json;

    #[test]
    fn generation_counts_spec_changes() {
        let kind = kinds::by_resource("apps", "v1", "deployments").expect("deployments");
        let mut old =
            json!({"metadata": {"name": "d", "uid": "u"}, "spec": {"replicas": 1}, "status": {"replicas": 9}});
        prepare_for_create(&kind, &mut old);

        assert_eq!((meta::generation(&old), old.get("status")), (1, Some(&json!({}))));
        let check = |new: Value, generation: i64| {
            let mut new = new;
            prepare_for_update(&kind, &mut new, &old);
            assert_eq!(meta::generation(&new), generation, "{new}");
            assert_eq!(meta::uid(&new), "u");
        };

        let spec = old["spec"].clone();
        check(json!({"metadata": {"name": "d", "labels": {"a": "b"}}, "spec": spec}), 1);
        check(json!({"metadata": {"name": "d", "annotations": {"a": "b"}}, "spec": spec}), 2);
        check(json!({"metadata": {"name": "d"}, "spec": {"replicas": 2}}), 2);
    }

    #[test]
    fn grace_period_depends_on_the_pod_and_the_request() {
        let kind = kinds::by_resource("", "v1", "pods").expect("pods");
        let check = |pod: Value, requested: Option<i64>, expected: i64| {
            assert_eq!(grace_period(&kind, &pod, requested), expected)
        };

        check(json!({"spec": {}}), None, 0);
        let running =
            || json!({"spec": {"nodeName": "n", "terminationGracePeriodSeconds": 5}, "status": {"phase": "Running"}});
        check(running(), None, 5);
        check(running(), Some(0), 0);
        check(running(), Some(-1), 1);
        check(json!({"spec": {"nodeName": "n"}, "status": {"phase": "Failed"}}), None, 0);
    }
}
