//! Validation of RBAC roles and bindings.

use crate::common::check::{self, Errors, Path, list, required, some, text};
use crate::field_error::FieldError;
use skiff_json::{Value, json};
use skiff_types::meta::{self, names};

const GROUP: &str = "rbac.authorization.k8s.io";

pub(crate) fn role(errs: &mut Errors, obj: &Value, namespaced: bool) {
    for (i, rule) in list(obj, "rules").iter().enumerate() {
        policy_rule(errs, rule, namespaced, &Path::new("rules").index(i));
    }

    if let Some(aggregation) = some(obj, "aggregationRule") {
        let selectors = list(aggregation, "clusterRoleSelectors");
        let at = Path::new("aggregationRule").child("clusterRoleSelectors");
        if selectors.is_empty() {
            let detail = "at least one clusterRoleSelector required if aggregationRule is non-nil";
            errs.push(FieldError::required(&at, detail));
        }
        for (i, selector) in selectors.iter().enumerate() {
            if super::selectors::parsed_selector(errs, selector, &at.index(i)).is_none() {
                errs.push(FieldError::invalid(at.index(i), selector.clone(), "invalid label selector"));
            }
        }
    }
}

fn policy_rule(errs: &mut Errors, rule: &Value, namespaced: bool, path: &Path) {
    if list(rule, "verbs").is_empty() {
        errs.push(FieldError::required(path.child("verbs"), "verbs must contain at least one value"));
    }

    let urls = list(rule, "nonResourceURLs");
    if !urls.is_empty() {
        let shown = Value::Array(urls.to_vec());
        let at = path.child("nonResourceURLs");
        if namespaced {
            errs.push(FieldError::invalid(&at, shown.clone(), "namespaced rules cannot apply to non-resource URLs"));
        }
        let resources = ["apiGroups", "resources", "resourceNames"].iter().any(|key| !list(rule, key).is_empty());
        if resources {
            let detail = "rules cannot apply to both regular resources and non-resource URLs";
            errs.push(FieldError::invalid(&at, shown, detail));
        }
        return;
    }

    if list(rule, "apiGroups").is_empty() {
        errs.push(FieldError::required(path.child("apiGroups"), "resource rules must supply at least one api group"));
    }
    if list(rule, "resources").is_empty() {
        errs.push(FieldError::required(path.child("resources"), "resource rules must supply at least one resource"));
    }
}

pub(crate) fn binding(errs: &mut Errors, obj: &Value, namespaced: bool) {
    let null = Value::Null;
    let role = obj.get("roleRef").unwrap_or(&null);
    let path = Path::new("roleRef");
    if text(role, "apiGroup") != GROUP {
        errs.push(FieldError::not_supported(path.child("apiGroup"), text(role, "apiGroup"), &[GROUP]));
    }
    let kinds: &[&str] = if namespaced { &["Role", "ClusterRole"] } else { &["ClusterRole"] };
    if !kinds.contains(&text(role, "kind")) {
        errs.push(FieldError::not_supported(path.child("kind"), text(role, "kind"), kinds));
    }
    if required(errs, role, "name", &path) {
        let name = text(role, "name");
        check::invalid_all(errs, &path.child("name"), name, names::path_segment(name));
    }
    for (i, subject) in list(obj, "subjects").iter().enumerate() {
        role_subject(errs, subject, namespaced, &Path::new("subjects").index(i));
    }
}

fn role_subject(errs: &mut Errors, subject: &Value, namespaced: bool, path: &Path) {
    required(errs, subject, "name", path);
    let name = text(subject, "name");
    let group = text(subject, "apiGroup");
    match text(subject, "kind") {
        "ServiceAccount" => {
            if !name.is_empty() {
                check::invalid_all(errs, &path.child("name"), name, names::dns1123_subdomain(name));
            }
            if !group.is_empty() {
                errs.push(FieldError::not_supported(path.child("apiGroup"), group, &[""]));
            }
            // A cluster-scoped binding must specify the service account's namespace.
            if !namespaced && text(subject, "namespace").is_empty() {
                errs.push(FieldError::required(path.child("namespace"), ""));
            }
        }
        "User" | "Group" => {
            if group != GROUP {
                errs.push(FieldError::not_supported(path.child("apiGroup"), group, &[GROUP]));
            }
        }
        other => {
            errs.push(FieldError::not_supported(path.child("kind"), other, &["ServiceAccount", "User", "Group"]));
        }
    }
}

/// A binding's `roleRef` is immutable.
pub(crate) fn binding_update(errs: &mut Errors, new: &Value, old: &Value) {
    if new.get("roleRef") != old.get("roleRef") {
        let role_ref = |key: &str| meta::str_at(new, &["roleRef", key]).to_string();
        let shown = json!({"APIGroup": role_ref("apiGroup"), "Kind": role_ref("kind"), "Name": role_ref("name")});
        errs.push(FieldError::invalid("roleRef", shown, "cannot change roleRef"));
    }
}
