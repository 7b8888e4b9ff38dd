//! Validation of container and pod-level resource requests and limits.

use crate::common::check::{
    Errors, NEGATIVE, Path, entries, field, formatted_if_set, formatted_or_empty, indexed, invalid_all, list, quantity,
    required_formatted, some, text,
};
use crate::defaults::pod::{container_totals, is_pod_level};
use crate::field_error::FieldError;
use skiff_json::{Map, Value};
use skiff_types::meta::{self, names};
use skiff_types::quantity::Quantity;
use std::cmp::Ordering;
use std::collections::HashSet;

/// Standard container resource names, which have no domain.
const STANDARD: [&str; 3] = ["cpu", "ephemeral-storage", "memory"];
const HUGE_PAGES: &str = "hugepages-";

/// Integer-valued resources, in addition to extended resources.
const COUNTED: [&str; 9] = [
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "services.nodeports",
    "services.loadbalancers",
];

pub(crate) fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

/// An extended resource such as `example.com/gpu`: integer-valued and never overcommitted.
pub(crate) fn is_extended(name: &str) -> bool {
    !is_native(name) && !name.starts_with("requests.") && names::qualified_name(&format!("requests.{name}")).is_empty()
}

fn is_integer(name: &str) -> bool {
    is_extended(name) || COUNTED.contains(&name)
}

pub(crate) fn can_overcommit(name: &str) -> bool {
    is_native(name) && !name.starts_with(HUGE_PAGES)
}

fn sorted_entries(map: Option<&Value>) -> Vec<(&String, &Value)> {
    let mut sorted: Vec<_> = map.and_then(Value::as_object).into_iter().flat_map(Map::iter).collect();
    sorted.sort_by_key(|(name, _)| *name);
    sorted
}

/// The overhead of a pod, which upstream validates as the limits of a container.
pub(crate) fn overhead(errs: &mut Errors, amounts: &Value, path: &Path) {
    requirements(errs, &skiff_json::json!({"limits": amounts}), path);
}

pub(crate) fn resource_name(errs: &mut Errors, name: &str, path: &Path) {
    invalid_all(errs, path, name, names::qualified_name(name));
    if !name.contains('/') {
        if !STANDARD.contains(&name) && !name.starts_with(HUGE_PAGES) {
            errs.push(FieldError::invalid(path, name, "must be a standard resource for containers"));
        }
    } else if !is_native(name) && !is_extended(name) {
        errs.push(FieldError::invalid(path, name, "doesn't follow extended resource name standard"));
    }
}

pub(crate) fn amount(errs: &mut Errors, name: &str, value: &Value, path: &Path) {
    let Some(quantity) = Quantity::from_value(value) else { return };
    if quantity.sign() == Ordering::Less {
        errs.push(FieldError::invalid(path, quantity.to_string(), NEGATIVE));
    }
    if is_integer(name) && !quantity.is_integer() {
        errs.push(FieldError::invalid(path, quantity.to_string(), "must be an integer"));
    }
}

/// A huge page quantity must be a multiple of the page size.
fn page_multiple(errs: &mut Errors, name: &str, value: &Value, path: &Path) {
    let (Some(size), Some(quantity)) = (name.strip_prefix(HUGE_PAGES), Quantity::from_value(value)) else { return };
    let size = Quantity::parse(size).ok().filter(|size| size.sign() == Ordering::Greater && size.is_integer());
    if size.is_none_or(|size| quantity.value() % size.value() != 0) {
        let detail = format!("{quantity} is not positive integer multiple of {name}");
        errs.push(FieldError::invalid(path, quantity.to_string(), detail));
    }
}

pub(crate) fn requirements(errs: &mut Errors, resources: &Value, path: &Path) {
    requirements_named(errs, resources, path, resource_name);
}

fn requirements_named(errs: &mut Errors, resources: &Value, path: &Path, resource_name: fn(&mut Errors, &str, &Path)) {
    let limits_path = path.child("limits");
    let requests_path = path.child("requests");
    let limits = some(resources, "limits");
    let requests = some(resources, "requests");
    let mut has_cpu_or_memory = false;
    let mut has_huge_pages = false;

    for (name, value) in sorted_entries(limits) {
        let at = limits_path.key(name);
        resource_name(errs, name, &at);
        amount(errs, name, value, &at);
        page_multiple(errs, name, value, &at);
        has_cpu_or_memory |= matches!(name.as_str(), "cpu" | "memory");
        has_huge_pages |= name.starts_with(HUGE_PAGES);
    }
    for (name, value) in sorted_entries(requests) {
        let at = requests_path.key(name);
        resource_name(errs, name, &at);
        amount(errs, name, value, &at);
        page_multiple(errs, name, value, &at);
        within_limit(errs, name, value, limits, &requests_path, &limits_path);
        has_cpu_or_memory |= matches!(name.as_str(), "cpu" | "memory");
        has_huge_pages |= name.starts_with(HUGE_PAGES);
    }

    if has_huge_pages && !has_cpu_or_memory {
        errs.push(FieldError::forbidden(path, "HugePages require cpu or memory"));
    }
}

fn within_limit(
    errs: &mut Errors,
    name: &str,
    value: &Value,
    limits: Option<&Value>,
    requests_path: &Path,
    limits_path: &Path,
) {
    let Some(request) = Quantity::from_value(value) else { return };
    let Some(limit) = limits.and_then(|limits| limits.get(name)).and_then(Quantity::from_value) else {
        if !can_overcommit(name) {
            errs.push(FieldError::required(limits_path, "Limit must be set for non overcommitable resources"));
        }
        return;
    };

    if request != limit && !can_overcommit(name) {
        let detail = format!("must be equal to {name} limit of {limit}");
        errs.push(FieldError::invalid(requests_path, request.to_string(), detail));
    } else if request > limit {
        let detail = format!("must be less than or equal to {name} limit of {limit}");
        errs.push(FieldError::invalid(requests_path, request.to_string(), detail));
    }
}

/// Validates pod-level resources, which must cover the containers' totals.
pub(crate) fn pod_level(errs: &mut Errors, spec: &Value, claims: &HashSet<&str>, spec_path: &Path) {
    let Some(resources) = some(spec, "resources") else { return };
    let path = spec_path.child("resources");
    if meta::str_at(spec, &["os", "name"]) == "windows" {
        return;
    }

    if some(resources, "claims").is_some() {
        errs.push(FieldError::forbidden(path.child("claims"), "claims may not be set for Resources at pod-level"));
    }
    requirements_named(errs, resources, &path, |errs, name, at| {
        if !is_pod_level(name) {
            errs.push(FieldError::not_supported(at, name, &["cpu", "hugepages-", "memory"]));
        }
    });
    claim_references(errs, resources, claims, &path);

    for kind in ["requests", "limits"] {
        let totals = container_totals(spec.as_object(), kind);
        for (name, total) in totals.iter().filter(|(name, _)| kind == "requests" || name.starts_with(HUGE_PAGES)) {
            if let Some(pod_amount) = quantity(field(resources, kind), name).filter(|pod_amount| pod_amount < total) {
                let detail = format!("must be greater than or equal to aggregate container {kind} of {total}");
                errs.push(FieldError::invalid(path.child(kind).key(name), pod_amount.to_string(), detail));
            }
        }
    }

    for (container, at) in indexed(spec, "containers", &path) {
        for (name, limit) in entries(field(container, "resources"), "limits") {
            if let (Some(limit), Some(pod_limit)) =
                (Quantity::from_value(limit), quantity(field(resources, "limits"), name))
                && limit > pod_limit
            {
                let detail = format!("must be less than or equal to pod limits of {pod_limit}");
                errs.push(FieldError::invalid(at.key(name).child("limits"), limit.to_string(), detail));
            }
        }
    }
}

/// A container's claims must exist in the pod, and each may be referenced once, either entirely or per request.
pub(crate) fn claim_references(errs: &mut Errors, resources: &Value, known: &HashSet<&str>, path: &Path) {
    let mut names = HashSet::new();
    let mut seen = HashSet::new();
    for (claim, at) in indexed(resources, "claims", path) {
        let name = text(claim, "name");
        let request = text(claim, "request");
        if name.is_empty() {
            errs.push(FieldError::required(&at, ""));
            continue;
        }
        formatted_or_empty(errs, claim, "request", &at, names::dns1123_label);

        let is_repeated = !names.insert(name);
        if is_repeated && (request.is_empty() || seen.contains(&(name, "")) || seen.contains(&(name, request))) {
            errs.push(FieldError::duplicate(&at, name));
        }
        seen.insert((name, request));
        if !known.contains(name) {
            let mut error = FieldError::not_found(&at, name);
            error.detail = "must be one of the names in pod.spec.resourceClaims".into();
            errs.push(error);
        }
    }
}

/// Each of the pod's resource claims needs a unique name and exactly one source.
pub(crate) fn claims(errs: &mut Errors, spec: &Value, spec_path: &Path) {
    let mut seen = HashSet::new();
    for (i, claim) in list(spec, "resourceClaims").iter().enumerate() {
        let at = spec_path.child("resourceClaims").index(i);
        let name = text(claim, "name");
        if !seen.insert(name) {
            errs.push(FieldError::duplicate(at.child("name"), name));
        }
        required_formatted(errs, claim, "name", &at, names::dns1123_label);

        for key in ["resourceClaimName", "resourceClaimTemplateName"] {
            formatted_if_set(errs, claim, key, &at, names::dns1123_subdomain);
        }
        let direct = some(claim, "resourceClaimName");
        let template = some(claim, "resourceClaimTemplateName");
        match (direct, template) {
            (Some(_), Some(_)) => {
                let detail = "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified";
                errs.push(FieldError::invalid(&at, claim.clone(), detail));
            }
            (None, None) => {
                let detail = "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`";
                errs.push(FieldError::invalid(&at, claim.clone(), detail));
            }
            _ => {}
        }
    }
}
