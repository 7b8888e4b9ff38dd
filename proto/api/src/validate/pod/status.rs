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

pub(crate) fn status_update(errors: &mut Errors, new: &Value, old: &Value) {
    annotations::update(errors, new, old);
    metadata::update(errors, new, old);

    let spec = field(new, "spec");
    let status = field(new, "status");
    let path = Path::new("status");
    if meta::str_at(old, &["spec", "nodeName"]) != text(spec, "nodeName") {
        errors.push(FieldError::forbidden(path.child("nodeName"), "only a binding can change it"));
    }
    formatted_or_empty(errors, status, "nominatedNodeName", &path, names::dns1123_subdomain);
    non_negative(errors, status, "observedGeneration", &path);
    immutable(errors, status, field(old, "status"), "qosClass", &path);

    for key in ["podIPs", "hostIPs"] {
        addresses(errors, list(status, key), &path.child(key));
    }
    if let Some(first) = list(status, "hostIPs").first().map(|entry| text(entry, "ip"))
        && first != text(status, "hostIP")
    {
        errors.push(FieldError::invalid("status.hostIPs[0].ip", first, "must repeat `hostIP`"));
    }

    transitions(errors, new, old, &path);
    for (condition, condition_path) in indexed(status, "conditions", &path) {
        let kind = text(condition, "type");
        invalid_all(errors, &condition_path.child("Type"), kind, names::qualified_name(kind));
        non_negative(errors, condition, "observedGeneration", &condition_path);
    }
    claims(errors, spec, status, &path);

    for (specs_key, statuses_key) in [
        ("containers", "containerStatuses"),
        ("initContainers", "initContainerStatuses"),
        ("ephemeralContainers", "ephemeralContainerStatuses"),
    ] {
        let containers: HashMap<_, _> =
            list(spec, specs_key).iter().map(|container| (text(container, "name"), container)).collect();
        for (status, status_path) in indexed(status, statuses_key, &path) {
            user(errors, field(field(status, "user"), "linux"), &status_path);
            if specs_key != "ephemeralContainers" {
                allocated(errors, status, containers.get(text(status, "name")).copied(), &status_path);
            } else if some(status, "allocatedResourcesStatus").is_some() {
                let detail = "does not apply to this kind of container";
                errors.push(FieldError::forbidden(status_path.child("allocatedResourcesStatus"), detail));
            }
        }
    }
}

/// At most one address of each family.
fn addresses(errors: &mut Errors, entries: &[Value], path: &Path) {
    for (i, ip) in entries.iter().map(|entry| text(entry, "ip")).enumerate() {
        invalid_all(errors, &path.index(i), ip, names::ip(ip));
    }
    let families: HashSet<bool> = entries
        .iter()
        .filter_map(|entry| text(entry, "ip").parse().ok())
        .map(|ip: std::net::IpAddr| ip.is_ipv6())
        .collect();
    if entries.len() > families.len().max(1) {
        errors.push(FieldError::invalid(path, entries, "can have one IPv4 and one IPv6 address at most"));
    }
}

fn claims(errors: &mut Errors, spec: &Value, status: &Value, path: &Path) {
    let pod_claims = texts(list(spec, "resourceClaims"), "name");
    let mut seen = HashSet::new();
    for (claim, claim_path) in indexed(status, "resourceClaimStatuses", path) {
        let name = text(claim, "name");
        if !pod_claims.contains(name) {
            let detail = "`spec.resourceClaims` has no such entry";
            errors.push(FieldError::invalid(claim_path.child("name"), name, detail));
        }
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(claim_path.child("name"), name));
        }
        if let Some(claim) = some(claim, "resourceClaimName").and_then(Value::as_str) {
            invalid_all(errors, &claim_path.child("name"), claim, names::dns1123_subdomain(claim));
        }
    }

    let Some(extended) = some(status, "extendedResourceClaimStatus") else { return };
    let path = path.child("extendedResourceClaimStatus");
    let containers = &texts(list(spec, "containers"), "name") | &texts(list(spec, "initContainers"), "name");
    if list(extended, "requestMappings").is_empty() {
        errors.push(FieldError::required(path.child("requestMappings"), "list one or more mappings"));
    }
    for (mapping, mapping_path) in indexed(extended, "requestMappings", &path) {
        let name = text(mapping, "containerName");
        if !containers.contains(name) {
            let detail = "must be the name of a container or init container";
            errors.push(FieldError::invalid(mapping_path.child("containerName"), name, detail));
        }
        formatted(errors, mapping, "requestName", &path, names::dns1123_label);
    }
    required_formatted(errors, extended, "resourceClaimName", &path, names::dns1123_subdomain);
}

fn user(errors: &mut Errors, user: &Value, status_path: &Path) {
    if user.is_null() {
        return;
    }

    // A user namespace may map any 32-bit id.
    let ids = 0..=i64::from(u32::MAX);
    let path = status_path.child("user.linux");
    in_range(errors, user, "uid", &path, ids.clone());
    in_range(errors, user, "gid", &path, ids.clone());
    for (group, group_path) in indexed(user, "supplementalGroups", &path) {
        if group.as_i64().is_some_and(|id| !ids.contains(&id)) {
            errors.push(FieldError::invalid(group_path, group.clone(), "must be between 0 and 4294967295, inclusive"));
        }
    }
}

/// The health of devices is reported only for resources that the container requested.
fn allocated(errors: &mut Errors, status: &Value, container: Option<&Value>, path: &Path) {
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

    for (entry, entry_path) in indexed(status, "allocatedResourcesStatus", path) {
        let name = text(entry, "name");
        if requested.as_ref().is_some_and(|requested| !requested.contains(name)) {
            let detail = "must match one of the container's resource requests or claims";
            errors.push(FieldError::invalid(entry_path.child("name"), name, detail));
        }
        let mut seen = HashSet::new();
        for (device, device_path) in indexed(entry, "resources", &entry_path) {
            one_of(errors, device, "health", &device_path, &["Healthy", "Unhealthy", "Unknown"]);
            if !seen.insert(text(device, "resourceID")) {
                errors.push(FieldError::duplicate(device_path.child("resourceID"), text(device, "resourceID")));
            }
        }
    }
}

/// A terminated container that is not allowed to restart must remain terminated.
fn transitions(errors: &mut Errors, new: &Value, old: &Value, path: &Path) {
    let policy = meta::str_at(old, &["spec", "restartPolicy"]);
    for (specs_key, statuses_key) in [("containers", "containerStatuses"), ("initContainers", "initContainerStatuses")]
    {
        for (i, old_status) in meta::list_at(old, &["status", statuses_key]).iter().enumerate() {
            let name = text(old_status, "name");
            let Some(terminated) = old_status.pointer("/state/terminated").filter(|terminated| !terminated.is_null())
            else {
                continue;
            };

            let container_spec =
                meta::list_at(old, &["spec", specs_key]).iter().find(|container| text(container, "name") == name);
            let own_policy =
                container_spec.map(|container| text(container, "restartPolicy")).filter(|policy| !policy.is_empty());
            let policy = own_policy.unwrap_or(policy);
            let code = int(terminated, "exitCode").unwrap_or(0);
            let may_restart = policy == "Always" || (code != 0 && policy == "OnFailure");
            if may_restart || super::restart::may_restart_by_rule(old, name, code) {
                continue;
            }

            let new_status =
                meta::list_at(new, &["status", statuses_key]).iter().find(|status| text(status, "name") == name);
            if new_status.is_some_and(|status| status.pointer("/state/terminated").is_none_or(Value::is_null)) {
                let state_path = path.child(statuses_key).index(i).child("state");
                errors.push(FieldError::forbidden(state_path, "a container that has ended for good cannot run again"));
            }
        }
    }
}
