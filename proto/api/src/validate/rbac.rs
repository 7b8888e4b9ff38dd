//! Validation of RBAC roles and bindings.

use crate::common::check::{self, Errors, Path, list, required, some, text};
use crate::field_error::FieldError;
use skiff_json::{Value, json};
use skiff_types::meta::{self, names};

const GROUP: &str = "rbac.authorization.k8s.io";

pub(crate) fn role(errors: &mut Errors, object: &Value, is_namespaced: bool) {
    for (i, rule) in list(object, "rules").iter().enumerate() {
        policy_rule(errors, rule, is_namespaced, &Path::new("rules").index(i));
    }

    if let Some(aggregation) = some(object, "aggregationRule") {
        let selectors = list(aggregation, "clusterRoleSelectors");
        let path = Path::new("aggregationRule").child("clusterRoleSelectors");
        if selectors.is_empty() {
            let detail = "an aggregationRule needs one or more selectors";
            errors.push(FieldError::required(&path, detail));
        }
        for (i, selector) in selectors.iter().enumerate() {
            if super::selectors::parsed_selector(errors, selector, &path.index(i)).is_none() {
                errors.push(FieldError::invalid(path.index(i), selector.clone(), "invalid label selector"));
            }
        }
    }
}

fn policy_rule(errors: &mut Errors, rule: &Value, is_namespaced: bool, path: &Path) {
    if list(rule, "verbs").is_empty() {
        errors.push(FieldError::required(path.child("verbs"), "verbs must contain at least one value"));
    }

    let urls = list(rule, "nonResourceURLs");
    if !urls.is_empty() {
        let urls_value = Value::Array(urls.to_vec());
        let urls_path = path.child("nonResourceURLs");
        if is_namespaced {
            errors.push(FieldError::invalid(
                &urls_path,
                urls_value.clone(),
                "namespaced rules cannot apply to non-resource URLs",
            ));
        }
        let has_resources = ["apiGroups", "resources", "resourceNames"].iter().any(|key| !list(rule, key).is_empty());
        if has_resources {
            let detail = "rules cannot apply to both regular resources and non-resource URLs";
            errors.push(FieldError::invalid(&urls_path, urls_value, detail));
        }
        return;
    }

    if list(rule, "apiGroups").is_empty() {
        errors.push(FieldError::required(path.child("apiGroups"), "resource rules must supply at least one api group"));
    }
    if list(rule, "resources").is_empty() {
        errors.push(FieldError::required(path.child("resources"), "resource rules must supply at least one resource"));
    }
}

pub(crate) fn binding(errors: &mut Errors, object: &Value, is_namespaced: bool) {
    let null = Value::Null;
    let role = object.get("roleRef").unwrap_or(&null);
    let path = Path::new("roleRef");
    if text(role, "apiGroup") != GROUP {
        errors.push(FieldError::not_supported(path.child("apiGroup"), text(role, "apiGroup"), &[GROUP]));
    }
    let kinds: &[&str] = if is_namespaced { &["Role", "ClusterRole"] } else { &["ClusterRole"] };
    if !kinds.contains(&text(role, "kind")) {
        errors.push(FieldError::not_supported(path.child("kind"), text(role, "kind"), kinds));
    }
    if required(errors, role, "name", &path) {
        let name = text(role, "name");
        check::invalid_all(errors, &path.child("name"), name, names::path_segment(name));
    }

    for (i, subject) in list(object, "subjects").iter().enumerate() {
        role_subject(errors, subject, is_namespaced, &Path::new("subjects").index(i));
    }
}

fn role_subject(errors: &mut Errors, subject: &Value, is_namespaced: bool, path: &Path) {
    required(errors, subject, "name", path);

    let name = text(subject, "name");
    let group = text(subject, "apiGroup");
    match text(subject, "kind") {
        "ServiceAccount" => {
            if !name.is_empty() {
                check::invalid_all(errors, &path.child("name"), name, names::dns1123_subdomain(name));
            }
            if !group.is_empty() {
                errors.push(FieldError::not_supported(path.child("apiGroup"), group, &[""]));
            }
            // A cluster-scoped binding must specify the service account's namespace.
            if !is_namespaced && text(subject, "namespace").is_empty() {
                errors.push(FieldError::required(path.child("namespace"), ""));
            }
        }
        "User" | "Group" => {
            if group != GROUP {
                errors.push(FieldError::not_supported(path.child("apiGroup"), group, &[GROUP]));
            }
        }
        other => {
            errors.push(FieldError::not_supported(path.child("kind"), other, &["ServiceAccount", "User", "Group"]));
        }
    }
}

/// A binding's `roleRef` is immutable.
pub(crate) fn binding_update(errors: &mut Errors, new: &Value, old: &Value) {
    if new.get("roleRef") != old.get("roleRef") {
        let role_ref = |key: &str| meta::str_at(new, &["roleRef", key]).to_string();
        let value = json!({"APIGroup": role_ref("apiGroup"), "Kind": role_ref("kind"), "Name": role_ref("name")});
        errors.push(FieldError::invalid("roleRef", value, "cannot change roleRef"));
    }
}
