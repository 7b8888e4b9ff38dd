//! Validation of PodDisruptionBudgets, ResourceQuotas and LimitRanges.

use super::pod::resources;
use super::selectors::label_selector;
use crate::common::check::{
    self, Errors, IMMUTABLE, Path, entries, field, int_or_percent, invalid_all, invalid_among, list, non_negative,
    not_more_than_100_percent, shown, some, text, texts,
};
use crate::field_error::FieldError;
use skiff_json::{Map, Value};
use skiff_types::meta::{self, names};
use skiff_types::quantity::Quantity;
use std::collections::BTreeSet;
use std::collections::HashSet;

fn spec_of(object: &Value) -> (&Value, Path) {
    (object.get("spec").unwrap_or(&Value::Null), Path::new("spec"))
}

pub(crate) fn disruption_budget(errors: &mut Errors, object: &Value) {
    let (spec, path) = spec_of(object);
    if some(spec, "minAvailable").is_some() && some(spec, "maxUnavailable").is_some() {
        let detail = "set minAvailable or maxUnavailable, not both";
        errors.push(FieldError::invalid(&path, spec.clone(), detail));
    }

    for key in ["minAvailable", "maxUnavailable"] {
        if let Some(value) = some(spec, key) {
            int_or_percent(errors, value, &path.child(key));
            not_more_than_100_percent(errors, value, &path.child(key));
        }
    }

    if let Some(selector) = some(spec, "selector") {
        label_selector(errors, selector, &path.child("selector"));
    }
    let policies = ["AlwaysAllow", "IfHealthyBudget"];
    check::one_of_if_set(errors, spec, "unhealthyPodEvictionPolicy", &path, &policies);
}

pub(crate) fn disruption_budget_status(errors: &mut Errors, object: &Value) {
    let status = object.get("status").unwrap_or(&Value::Null);
    for key in ["disruptionsAllowed", "currentHealthy", "desiredHealthy", "expectedPods"] {
        non_negative(errors, status, key, &Path::new("status"));
    }
    super::conditions::standard(errors, status, &Path::new("status"));
}

fn amounts<'a>(parent: &'a Value, key: &str) -> Vec<(&'a String, Quantity)> {
    let map = meta::map_at(parent, &[key]).into_iter().flat_map(Map::iter);
    let mut amounts: Vec<_> = map.filter_map(|(name, value)| Some((name, Quantity::from_value(value)?))).collect();
    amounts.sort_by_key(|(name, _)| *name);
    amounts
}

/// Standard quota resource names, which have no domain.
const QUOTA_NAMES: [&str; 20] = [
    "cpu",
    "memory",
    "ephemeral-storage",
    "requests.cpu",
    "requests.memory",
    "requests.storage",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "persistentvolumeclaims",
    "configmaps",
    "services.nodeports",
    "services.loadbalancers",
    "serviceaccounts",
];

fn is_quota_name(name: &str) -> bool {
    QUOTA_NAMES.contains(&name) || name.starts_with("hugepages-") || name.starts_with("requests.hugepages-")
}

pub(crate) fn quota(errors: &mut Errors, object: &Value) {
    let (spec, path) = spec_of(object);
    quota_amounts(errors, spec, "hard", &path);
    let resources: Vec<&str> = entries(spec, "hard").map(|(name, _)| name).filter(|name| is_quota_name(name)).collect();
    scopes(errors, spec, &resources, &path);
}

pub(crate) fn quota_status(errors: &mut Errors, object: &Value) {
    for key in ["hard", "used"] {
        quota_amounts(errors, field(object, "status"), key, &Path::new("status"));
    }
}

fn quota_amounts(errors: &mut Errors, parent: &Value, key: &str, path: &Path) {
    for (name, amount) in entries(parent, key) {
        let amount_path = path.child(key).key(name);
        invalid_all(errors, &amount_path, name, names::qualified_name(name));
        if !name.contains('/') && !is_quota_name(name) {
            errors.push(FieldError::invalid(&amount_path, name, "is not a resource that quotas count"));
        }
        resources::amount(errors, name, amount, &amount_path);
    }
}

const SCOPES: [&str; 7] = [
    "Terminating",
    "NotTerminating",
    "BestEffort",
    "NotBestEffort",
    "PriorityClass",
    "CrossNamespacePodAffinity",
    "VolumeAttributesClass",
];

fn scopes(errors: &mut Errors, spec: &Value, resources: &[&str], path: &Path) {
    // Computed once per scope, even if a scope is repeated.
    let inapplicable: HashSet<&str> = SCOPES
        .into_iter()
        .filter(|scope| resources.iter().any(|resource| !scope_applies_to(scope, resource)))
        .collect();

    let scopes_path = path.child("scopes");
    let scopes: Vec<&str> = list(spec, "scopes").iter().filter_map(Value::as_str).collect();
    for scope in &scopes {
        if !SCOPES.contains(scope) {
            invalid_among(errors, &scopes_path, list(spec, "scopes"), "unsupported scope");
        }
        if inapplicable.contains(scope) {
            invalid_among(
                errors,
                &scopes_path,
                list(spec, "scopes"),
                "a scope does not apply to one of the quota's resources",
            );
        }
    }
    if has_conflict(&scopes.into_iter().collect()) {
        invalid_among(errors, &scopes_path, list(spec, "scopes"), "conflicting scopes");
    }

    scope_selector(errors, spec, &inapplicable, path);
}

fn has_conflict(scopes: &HashSet<&str>) -> bool {
    [["BestEffort", "NotBestEffort"], ["Terminating", "NotTerminating"]]
        .iter()
        .any(|pair| pair.iter().all(|scope| scopes.contains(scope)))
}

/// `inapplicable` has the scopes that do not apply to all of the quota's resources.
fn scope_selector(errors: &mut Errors, spec: &Value, inapplicable: &HashSet<&str>, path: &Path) {
    let expressions_path = path.child("scopeSelector").child("matchExpressions");
    let expressions = meta::list_at(spec, &["scopeSelector", "matchExpressions"]);
    let scopes = texts(expressions, "scopeName");
    if !scopes.is_disjoint(inapplicable) {
        invalid_among(errors, &expressions_path, expressions, "a scope does not apply to one of the quota's resources");
    }
    if has_conflict(&scopes) {
        invalid_among(errors, &expressions_path, expressions, "conflicting scopes");
    }

    for expression in expressions {
        let scope = text(expression, "scopeName");
        let operator = text(expression, "operator");
        if !SCOPES.contains(&scope) {
            errors.push(FieldError::invalid(expressions_path.child("scopeName"), scope, "unsupported scope"));
        }

        let values = list(expression, "values");
        if !["PriorityClass", "VolumeAttributesClass"].contains(&scope)
            && operator != "Exists"
            && SCOPES.contains(&scope)
        {
            let detail = "this scope takes only the operator 'Exists'";
            errors.push(FieldError::invalid(expressions_path.child("operator"), operator, detail));
        }
        match operator {
            "In" | "NotIn" if values.is_empty() => {
                let detail = "the operators 'In' and 'NotIn' need one or more values";
                errors.push(FieldError::required(expressions_path.child("values"), detail));
            }
            "Exists" | "DoesNotExist" if !values.is_empty() => {
                let detail = "the operators 'Exists' and 'DoesNotExist' take no values";
                errors.push(FieldError::invalid(expressions_path.child("values"), shown(expression, "values"), detail));
            }
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            other => errors.push(FieldError::invalid(
                expressions_path.child("operator"),
                other,
                "not a valid selector operator",
            )),
        }
    }
}

/// BestEffort pods have no requests, so only their count can be limited.
fn scope_applies_to(scope: &str, resource: &str) -> bool {
    match scope {
        "BestEffort" => resource == "pods",
        "VolumeAttributesClass" => matches!(resource, "persistentvolumeclaims" | "requests.storage"),
        "Terminating" | "NotTerminating" | "NotBestEffort" | "PriorityClass" | "CrossNamespacePodAffinity" => {
            matches!(
                resource,
                "pods" | "cpu" | "memory" | "requests.cpu" | "requests.memory" | "limits.cpu" | "limits.memory"
            )
        }
        _ => true,
    }
}

pub(crate) fn quota_update(errors: &mut Errors, new: &Value, old: &Value) {
    let scope_set = |object: &Value| -> BTreeSet<String> {
        meta::list_at(object, &["spec", "scopes"]).iter().filter_map(Value::as_str).map(String::from).collect()
    };
    if scope_set(new) != scope_set(old) {
        let value = meta::at(new, &["spec", "scopes"]).cloned().unwrap_or(Value::Null);
        errors.push(FieldError::invalid("spec.scopes", value, IMMUTABLE));
    }
}

pub(crate) fn limit_range(errors: &mut Errors, object: &Value) {
    let (spec, path) = spec_of(object);
    let limits = list(spec, "limits");
    let mut seen = HashSet::new();
    for (i, limit) in limits.iter().enumerate() {
        let limit_path = path.child("limits").index(i);
        let kind = text(limit, "type");
        invalid_all(errors, &limit_path.child("type"), kind, names::qualified_name(kind));
        if !kind.contains('/') && !matches!(kind, "Pod" | "Container" | "PersistentVolumeClaim") {
            let detail = "use Pod, Container, PersistentVolumeClaim or a name with a domain";
            errors.push(FieldError::invalid(limit_path.child("type"), kind, detail));
        }
        if !seen.insert(kind) {
            errors.push(FieldError::duplicate(limit_path.child("type"), kind));
        }

        if kind == "Pod" {
            for key in ["default", "defaultRequest"] {
                if meta::map_at(limit, &[key]).is_some_and(|amounts| !amounts.is_empty()) {
                    errors.push(FieldError::forbidden(limit_path.child(key), "does not apply to the type 'Pod'"));
                }
            }
        }
        let has_storage = |key: &str| meta::at(limit, &[key, "storage"]).is_some();
        if kind == "PersistentVolumeClaim" && !has_storage("min") && !has_storage("max") {
            let detail = "a limit for claims needs storage in min or max";
            errors.push(FieldError::required(limit_path.child("limits"), detail));
        }

        limit_names(errors, limit, &limit_path);
        limit_amounts(errors, limit, &limit_path);
    }
}

fn limit_names(errors: &mut Errors, limit: &Value, path: &Path) {
    let kind = text(limit, "type");
    let keys = ["max", "min", "default", "defaultRequest", "maxLimitRequestRatio"];
    for key in keys.into_iter().filter(|key| kind != "Pod" || !key.starts_with("default")) {
        for (name, _) in entries(limit, key) {
            let resource_path = path.child(key).key(name);
            if matches!(kind, "Pod" | "Container") {
                resources::resource_name(errors, name, &resource_path);
                continue;
            }
            invalid_all(errors, &resource_path, name, names::qualified_name(name));
            if !name.contains('/') && name != "storage" && !is_quota_name(name) {
                errors.push(FieldError::invalid(
                    &resource_path,
                    name,
                    "is not a built-in resource, so its name needs a domain",
                ));
            }
        }
    }
}

/// The amounts of one limit must be in order: min, default request, default, max.
fn limit_amounts(errors: &mut Errors, limit: &Value, path: &Path) {
    let keys: BTreeSet<&String> = ["min", "max", "default", "defaultRequest", "maxLimitRequestRatio"]
        .iter()
        .flat_map(|key| amounts(limit, key).into_iter().map(|(name, _)| name))
        .collect();
    for name in keys {
        let amount = |key: &str| meta::at(limit, &[key, name.as_str()]).and_then(Quantity::from_value);
        let min = amount("min");
        let max = amount("max");
        let default = amount("default");
        let request = amount("defaultRequest");

        // Each entry: field, reported value, lesser, greater, and their names.
        let pairs = [
            ("min", &min, &min, &max, "min", "max"),
            ("defaultRequest", &request, &min, &request, "min", "default request"),
            ("defaultRequest", &request, &request, &max, "default request", "max"),
            ("defaultRequest", &request, &request, &default, "default request", "default limit"),
            ("default", &min, &min, &default, "min", "default"),
            ("default", &max, &default, &max, "default", "max"),
        ];
        for (field, value, lesser, greater, lesser_name, greater_name) in pairs {
            if let (Some(value), Some(lesser), Some(greater)) = (value, lesser, greater)
                && lesser > greater
            {
                let detail = format!("{lesser_name} value {lesser} is greater than {greater_name} value {greater}");
                errors.push(FieldError::invalid(path.child(field).key(name), value.to_string(), detail));
            }
        }

        if let (Some(default), Some(request)) = (default, request)
            && !resources::can_overcommit(name)
            && default != request
        {
            let detail = format!(
                "{name} cannot be overcommitted, so default ({default}) and defaultRequest ({request}) must be equal"
            );
            errors.push(FieldError::invalid(path.child("defaultRequest").key(name), request.to_string(), detail));
        }

        let Some(ratio) = amount("maxLimitRequestRatio") else { continue };
        let ratio_path = path.child("maxLimitRequestRatio").key(name);
        if ratio < Quantity::from_units(1, ratio.format()) {
            errors.push(FieldError::invalid(&ratio_path, ratio.to_string(), format!("ratio {ratio} is less than 1")));
        }
        if let (Some(min), Some(max)) = (&min, &max) {
            let max_ratio = max.ratio(min);
            if ratio.milli_value() as f64 / 1000.0 > max_ratio {
                let detail = format!("the ratio {ratio} exceeds {max_ratio:.6}, the most that min and max allow");
                errors.push(FieldError::invalid(&ratio_path, ratio.to_string(), detail));
            }
        }
    }
}
