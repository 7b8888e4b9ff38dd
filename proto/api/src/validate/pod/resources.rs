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
const INTEGER_RESOURCES: [&str; 9] = [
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
    is_extended(name) || INTEGER_RESOURCES.contains(&name)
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
pub(crate) fn overhead(errors: &mut Errors, amounts: &Value, path: &Path) {
    requirements(errors, &skiff_json::json!({"limits": amounts}), path);
}

pub(crate) fn resource_name(errors: &mut Errors, name: &str, path: &Path) {
    invalid_all(errors, path, name, names::qualified_name(name));
    if !name.contains('/') {
        if !STANDARD.contains(&name) && !name.starts_with(HUGE_PAGES) {
            errors.push(FieldError::invalid(
                path,
                name,
                "use cpu, memory, ephemeral-storage, hugepages-SIZE or a name with a domain",
            ));
        }
    } else if !is_native(name) && !is_extended(name) {
        errors.push(FieldError::invalid(
            path,
            name,
            "is not a valid name for an extended resource, such as example.com/gpu",
        ));
    }
}

pub(crate) fn amount(errors: &mut Errors, name: &str, value: &Value, path: &Path) {
    let Some(quantity) = Quantity::from_value(value) else { return };
    if quantity.sign() == Ordering::Less {
        errors.push(FieldError::invalid(path, quantity.to_string(), NEGATIVE));
    }
    if is_integer(name) && !quantity.is_integer() {
        errors.push(FieldError::invalid(path, quantity.to_string(), "must be an integer"));
    }
}

/// A huge page quantity must be a multiple of the page size.
fn page_multiple(errors: &mut Errors, name: &str, value: &Value, path: &Path) {
    let (Some(size), Some(quantity)) = (name.strip_prefix(HUGE_PAGES), Quantity::from_value(value)) else { return };
    let size = Quantity::parse(size).ok().filter(|size| size.sign() == Ordering::Greater && size.is_integer());
    if size.is_none_or(|size| quantity.value() % size.value() != 0) {
        let detail = format!("{quantity} is not a whole number of the pages of {name}");
        errors.push(FieldError::invalid(path, quantity.to_string(), detail));
    }
}

pub(crate) fn requirements(errors: &mut Errors, resources: &Value, path: &Path) {
    requirements_named(errors, resources, path, resource_name);
}

fn requirements_named(
    errors: &mut Errors,
    resources: &Value,
    path: &Path,
    resource_name: fn(&mut Errors, &str, &Path),
) {
    let limits_path = path.child("limits");
    let requests_path = path.child("requests");
    let limits = some(resources, "limits");
    let requests = some(resources, "requests");
    let mut has_cpu_or_memory = false;
    let mut has_huge_pages = false;

    for (name, value) in sorted_entries(limits) {
        let limit_path = limits_path.key(name);
        resource_name(errors, name, &limit_path);
        amount(errors, name, value, &limit_path);
        page_multiple(errors, name, value, &limit_path);
        has_cpu_or_memory |= matches!(name.as_str(), "cpu" | "memory");
        has_huge_pages |= name.starts_with(HUGE_PAGES);
    }
    for (name, value) in sorted_entries(requests) {
        let request_path = requests_path.key(name);
        resource_name(errors, name, &request_path);
        amount(errors, name, value, &request_path);
        page_multiple(errors, name, value, &request_path);
        within_limit(errors, name, value, limits, &requests_path, &limits_path);
        has_cpu_or_memory |= matches!(name.as_str(), "cpu" | "memory");
        has_huge_pages |= name.starts_with(HUGE_PAGES);
    }

    if has_huge_pages && !has_cpu_or_memory {
        errors.push(FieldError::forbidden(path, "huge pages need a request or limit of cpu or memory beside them"));
    }
}

fn within_limit(
    errors: &mut Errors,
    name: &str,
    value: &Value,
    limits: Option<&Value>,
    requests_path: &Path,
    limits_path: &Path,
) {
    let Some(request) = Quantity::from_value(value) else { return };
    let Some(limit) = limits.and_then(|limits| limits.get(name)).and_then(Quantity::from_value) else {
        if !can_overcommit(name) {
            errors.push(FieldError::required(limits_path, "this resource needs a limit that equals its request"));
        }
        return;
    };

    if request != limit && !can_overcommit(name) {
        let detail = format!("must be equal to {name} limit of {limit}");
        errors.push(FieldError::invalid(requests_path, request.to_string(), detail));
    } else if request > limit {
        let detail = format!("must be less than or equal to {name} limit of {limit}");
        errors.push(FieldError::invalid(requests_path, request.to_string(), detail));
    }
}

/// Validates pod-level resources, which must cover the containers' totals.
pub(crate) fn pod_level(errors: &mut Errors, spec: &Value, claims: &HashSet<&str>, spec_path: &Path) {
    let Some(resources) = some(spec, "resources") else { return };
    let path = spec_path.child("resources");
    if meta::str_at(spec, &["os", "name"]) == "windows" {
        return;
    }

    if some(resources, "claims").is_some() {
        errors.push(FieldError::forbidden(path.child("claims"), "only a container's resources can have claims"));
    }
    requirements_named(errors, resources, &path, |errors, name, resource_path| {
        if !is_pod_level(name) {
            errors.push(FieldError::not_supported(resource_path, name, &["cpu", "hugepages-", "memory"]));
        }
    });
    claim_references(errors, resources, claims, &path);

    for kind in ["requests", "limits"] {
        let totals = container_totals(spec.as_object(), kind);
        for (name, total) in totals.iter().filter(|(name, _)| kind == "requests" || name.starts_with(HUGE_PAGES)) {
            if let Some(pod_amount) = quantity(field(resources, kind), name).filter(|pod_amount| pod_amount < total) {
                let detail = format!("must cover the containers' {kind}, which add up to {total}");
                errors.push(FieldError::invalid(path.child(kind).key(name), pod_amount.to_string(), detail));
            }
        }
    }

    for (container, container_path) in indexed(spec, "containers", &path) {
        for (name, limit) in entries(field(container, "resources"), "limits") {
            if let (Some(limit), Some(pod_limit)) =
                (Quantity::from_value(limit), quantity(field(resources, "limits"), name))
                && limit > pod_limit
            {
                let detail = format!("exceeds the pod's limit of {pod_limit}");
                errors.push(FieldError::invalid(container_path.key(name).child("limits"), limit.to_string(), detail));
            }
        }
    }
}

/// A container's claims must exist in the pod, and each may be referenced once, either entirely or per request.
pub(crate) fn claim_references(errors: &mut Errors, resources: &Value, pod_claims: &HashSet<&str>, path: &Path) {
    let mut names = HashSet::new();
    let mut seen = HashSet::new();
    for (claim, claim_path) in indexed(resources, "claims", path) {
        let name = text(claim, "name");
        let request = text(claim, "request");
        if name.is_empty() {
            errors.push(FieldError::required(&claim_path, ""));
            continue;
        }
        formatted_or_empty(errors, claim, "request", &claim_path, names::dns1123_label);

        let is_repeated = !names.insert(name);
        if is_repeated && (request.is_empty() || seen.contains(&(name, "")) || seen.contains(&(name, request))) {
            errors.push(FieldError::duplicate(&claim_path, name));
        }
        seen.insert((name, request));
        if !pod_claims.contains(name) {
            let mut error = FieldError::not_found(&claim_path, name);
            error.detail = "the pod's spec.resourceClaims has no such entry".into();
            errors.push(error);
        }
    }
}

/// Each of the pod's resource claims needs a unique name and exactly one source.
pub(crate) fn claims(errors: &mut Errors, spec: &Value, spec_path: &Path) {
    let mut seen = HashSet::new();
    for (i, claim) in list(spec, "resourceClaims").iter().enumerate() {
        let claim_path = spec_path.child("resourceClaims").index(i);
        let name = text(claim, "name");
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(claim_path.child("name"), name));
        }
        required_formatted(errors, claim, "name", &claim_path, names::dns1123_label);

        for key in ["resourceClaimName", "resourceClaimTemplateName"] {
            formatted_if_set(errors, claim, key, &claim_path, names::dns1123_subdomain);
        }
        let claim_name = some(claim, "resourceClaimName");
        let template_name = some(claim, "resourceClaimTemplateName");
        match (claim_name, template_name) {
            (Some(_), Some(_)) => {
                let detail = "set `resourceClaimName` or `resourceClaimTemplateName`, not both";
                errors.push(FieldError::invalid(&claim_path, claim.clone(), detail));
            }
            (None, None) => {
                let detail = "set `resourceClaimName` or `resourceClaimTemplateName`";
                errors.push(FieldError::invalid(&claim_path, claim.clone(), detail));
            }
            _ => {}
        }
    }
}
