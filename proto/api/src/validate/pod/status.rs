//! Validation of a Pod's status subresource.

use super::annotations;
use crate::common::check::{
    Errors, Path, entries, field, formatted, formatted_or_empty, immutable, in_range, indexed, int, invalid_all, list,
    non_negative, one_of, required_formatted, some, text, texts,
};
use crate::common::metadata;
use crate::field_error::FieldError;
use skiff_json::Value;
use skiff_types::meta::{self, names};
use std::collections::{HashMap, HashSet};

pub(crate) fn status_update(errs: &mut Errors, new: &Value, old: &Value) {
    annotations::update(errs, new, old);
    metadata::update(errs, new, old);

    let spec = field(new, "spec");
    let status = field(new, "status");
    let path = Path::new("status");
    if meta::str_at(old, &["spec", "nodeName"]) != text(spec, "nodeName") {
        errs.push(FieldError::forbidden(path.child("nodeName"), "may not be changed directly"));
    }
    formatted_or_empty(errs, status, "nominatedNodeName", &path, names::dns1123_subdomain);
    non_negative(errs, status, "observedGeneration", &path);
    immutable(errs, status, field(old, "status"), "qosClass", &path);

    for key in ["podIPs", "hostIPs"] {
        addresses(errs, list(status, key), &path.child(key));
    }
    if let Some(first) = list(status, "hostIPs").first().map(|entry| text(entry, "ip"))
        && first != text(status, "hostIP")
    {
        errs.push(FieldError::invalid("status.hostIPs[0].ip", first, "must be equal to `hostIP`"));
    }

    transitions(errs, new, old, &path);
    for (condition, at) in indexed(status, "conditions", &path) {
        let kind = text(condition, "type");
        invalid_all(errs, &at.child("Type"), kind, names::qualified_name(kind));
        non_negative(errs, condition, "observedGeneration", &at);
    }
    claims(errs, spec, status, &path);

    for (specs, statuses) in [
        ("containers", "containerStatuses"),
        ("initContainers", "initContainerStatuses"),
        ("ephemeralContainers", "ephemeralContainerStatuses"),
    ] {
        let containers: HashMap<_, _> =
            list(spec, specs).iter().map(|container| (text(container, "name"), container)).collect();
        for (status, at) in indexed(status, statuses, &path) {
            user(errs, field(field(status, "user"), "linux"), &at);
            if specs != "ephemeralContainers" {
                allocated(errs, status, containers.get(text(status, "name")).copied(), &at);
            } else if some(status, "allocatedResourcesStatus").is_some() {
                let detail = "must not be specified in container status";
                errs.push(FieldError::forbidden(at.child("allocatedResourcesStatus"), detail));
            }
        }
    }
}

/// At most one address of each family.
fn addresses(errs: &mut Errors, entries: &[Value], path: &Path) {
    for (i, ip) in entries.iter().map(|entry| text(entry, "ip")).enumerate() {
        invalid_all(errs, &path.index(i), ip, names::ip(ip));
    }
    let families: HashSet<bool> = entries
        .iter()
        .filter_map(|entry| text(entry, "ip").parse().ok())
        .map(|ip: std::net::IpAddr| ip.is_ipv6())
        .collect();
    if entries.len() > families.len().max(1) {
        errs.push(FieldError::invalid(path, entries, "may specify no more than one IP for each IP family"));
    }
}

fn claims(errs: &mut Errors, spec: &Value, status: &Value, path: &Path) {
    let known = texts(list(spec, "resourceClaims"), "name");
    let mut seen = HashSet::new();
    for (claim, at) in indexed(status, "resourceClaimStatuses", path) {
        let name = text(claim, "name");
        if !known.contains(name) {
            let detail = "must match the name of an entry in `spec.resourceClaims`";
            errs.push(FieldError::invalid(at.child("name"), name, detail));
        }
        if !seen.insert(name) {
            errs.push(FieldError::duplicate(at.child("name"), name));
        }
        if let Some(claim) = some(claim, "resourceClaimName").and_then(Value::as_str) {
            invalid_all(errs, &at.child("name"), claim, names::dns1123_subdomain(claim));
        }
    }

    let Some(extended) = some(status, "extendedResourceClaimStatus") else { return };
    let path = path.child("extendedResourceClaimStatus");
    let containers = &texts(list(spec, "containers"), "name") | &texts(list(spec, "initContainers"), "name");
    if list(extended, "requestMappings").is_empty() {
        errs.push(FieldError::required(path.child("requestMappings"), "at least one request mapping is required"));
    }
    for (mapping, at) in indexed(extended, "requestMappings", &path) {
        let name = text(mapping, "containerName");
        if !containers.contains(name) {
            let detail = "must be the name of a container or init container";
            errs.push(FieldError::invalid(at.child("containerName"), name, detail));
        }
        formatted(errs, mapping, "requestName", &path, names::dns1123_label);
    }
    required_formatted(errs, extended, "resourceClaimName", &path, names::dns1123_subdomain);
}

fn user(errs: &mut Errors, user: &Value, status_path: &Path) {
    // A user namespace may map any 32-bit id.
    let ids = 0..=i64::from(u32::MAX);
    if user.is_null() {
        return;
    }
    let path = status_path.child("user.linux");
    in_range(errs, user, "uid", &path, ids.clone());
    in_range(errs, user, "gid", &path, ids.clone());
    for (group, at) in indexed(user, "supplementalGroups", &path) {
        if group.as_i64().is_some_and(|id| !ids.contains(&id)) {
            errs.push(FieldError::invalid(at, group.clone(), "must be between 0 and 4294967295, inclusive"));
        }
    }
}

/// The health of devices is reported only for resources that the container requested.
fn allocated(errs: &mut Errors, status: &Value, container: Option<&Value>, path: &Path) {
    if list(status, "allocatedResourcesStatus").is_empty() {
        return;
    }

    let resources = container.map(|container| field(container, "resources"));
    let claim_name = |claim: &Value| {
        format!("claim:{}/{}", text(claim, "name"), text(claim, "request")).trim_end_matches('/').to_owned()
    };
    let requested: Option<HashSet<String>> = resources.map(|resources| {
        entries(resources, "requests")
            .map(|(name, _)| name.to_owned())
            .chain(list(resources, "claims").iter().map(claim_name))
            .collect()
    });

    for (entry, at) in indexed(status, "allocatedResourcesStatus", path) {
        let name = text(entry, "name");
        if requested.as_ref().is_some_and(|requested| !requested.contains(name)) {
            let detail = "must match one of the container's resource requests or claims";
            errs.push(FieldError::invalid(at.child("name"), name, detail));
        }
        let mut seen = HashSet::new();
        for (device, at) in indexed(entry, "resources", &at) {
            one_of(errs, device, "health", &at, &["Healthy", "Unhealthy", "Unknown"]);
            if !seen.insert(text(device, "resourceID")) {
                errs.push(FieldError::duplicate(at.child("resourceID"), text(device, "resourceID")));
            }
        }
    }
}

/// A terminated container that is not allowed to restart must remain terminated.
fn transitions(errs: &mut Errors, new: &Value, old: &Value, path: &Path) {
    let policy = meta::str_at(old, &["spec", "restartPolicy"]);
    for (specs, statuses) in [("containers", "containerStatuses"), ("initContainers", "initContainerStatuses")] {
        for (i, old_status) in meta::list_at(old, &["status", statuses]).iter().enumerate() {
            let name = text(old_status, "name");
            let Some(terminated) = old_status.pointer("/state/terminated").filter(|terminated| !terminated.is_null())
            else {
                continue;
            };

            let container_spec =
                meta::list_at(old, &["spec", specs]).iter().find(|container| text(container, "name") == name);
            let own_policy =
                container_spec.map(|container| text(container, "restartPolicy")).filter(|policy| !policy.is_empty());
            let policy = own_policy.unwrap_or(policy);
            let code = int(terminated, "exitCode").unwrap_or(0);
            let may_restart = policy == "Always" || (code != 0 && policy == "OnFailure");
            if may_restart || super::restart::may_restart_by_rule(old, name, code) {
                continue;
            }

            let new_status =
                meta::list_at(new, &["status", statuses]).iter().find(|status| text(status, "name") == name);
            if new_status.is_some_and(|status| status.pointer("/state/terminated").is_none_or(Value::is_null)) {
                let at = path.child(statuses).index(i).child("state");
                errs.push(FieldError::forbidden(at, "may not be transitioned to non-terminated state"));
            }
        }
    }
}
