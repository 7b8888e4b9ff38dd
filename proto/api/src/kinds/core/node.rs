//! The Node kind's API definition. Unlike other kinds, it may be created with a status. Source: Kubernetes API
//! reference, "Node".

use crate::defaults::{or, with};
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("", "v1", "Node", Node).cluster().short("no").status().sub_of(
        "proxy",
        "",
        "v1",
        "NodeProxyOptions",
        PROXY,
    )
}

struct Node;

impl Rules for Node {
    /// `allocatable` defaults to `capacity`.
    fn defaults(&self, map: &mut Map) {
        // `podCIDR` is the first of `podCIDRs`. A client may set either.
        with(map, "spec", |spec| {
            let pod_cidr = defaults::text(spec, "podCIDR").to_string();
            let first_cidr =
                spec.get("podCIDRs").and_then(|cidrs| cidrs.get(0)).and_then(Value::as_str).unwrap_or("").to_string();
            if !pod_cidr.is_empty() && pod_cidr != first_cidr {
                spec.insert("podCIDRs".into(), json!([pod_cidr]));
            } else if pod_cidr.is_empty() && !first_cidr.is_empty() {
                spec.insert("podCIDR".into(), first_cidr.into());
            }
        });
        with(map, "status", |status| {
            if let Some(capacity) = status.get("capacity").cloned() {
                or(status, "allocatable", capacity);
            }
        });
    }

    fn allows_status_on_create(&self) -> bool {
        true
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::cluster::node(errors, object);
    }

    fn validate_change_last(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::cluster::node_update(errors, new, old);
    }

    fn selectable(&self) -> Option<Vec<&str>> {
        Some(vec!["spec.unschedulable"])
    }

    fn field(&self, object: &Value, field: &str) -> String {
        match field {
            "spec.unschedulable" => meta::bool_at(object, &field_paths::path(field)).to_string(),
            _ => field_paths::text(object, field),
        }
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("Status", "string", 0, "Readiness of the node"),
            ("Roles", "string", 0, "Roles of the node"),
            AGE,
            ("Version", "string", 0, "Version of the node's agent"),
            ("Internal-IP", "string", 1, "IP address inside the cluster"),
            ("External-IP", "string", 1, "External IP address of the node"),
            ("OS-Image", "string", 1, "Operating system"),
            ("Kernel-Version", "string", 1, "Kernel"),
            ("Container-Runtime", "string", 1, "Container runtime of the node"),
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let ready = meta::list_at(object, &["status", "conditions"])
            .iter()
            .find(|condition| meta::str_at(condition, &["type"]) == "Ready");
        let mut status = match ready {
            Some(condition) if meta::str_at(condition, &["status"]) == "True" => "Ready".to_string(),
            Some(_) => "NotReady".to_string(),
            None => "Unknown".to_string(),
        };
        if let Some(suspicion) = skiff_failover::suspicion::label(object).filter(|_| status == "Ready") {
            status = format!("{status},{suspicion}");
        }
        let is_cut_off = |condition: &Value| {
            meta::str_at(condition, &["type"]) == skiff_failover::cut_off::PODS_UNREACHABLE
                && meta::str_at(condition, &["status"]) == "True"
        };
        if meta::list_at(object, &["status", "conditions"]).iter().any(is_cut_off) {
            status.push_str(",PodsUnreachable");
        }
        if meta::bool_at(object, &["spec", "unschedulable"]) {
            status.push_str(",SchedulingDisabled");
        }

        let mut roles: Vec<&str> = Vec::new();
        for (key, value) in meta::labels(object).into_iter().flatten() {
            match key.strip_prefix("node-role.kubernetes.io/") {
                Some(role) if !role.is_empty() => roles.push(role),
                _ if key == "kubernetes.io/role" => roles.extend(value.as_str().filter(|role| !role.is_empty())),
                _ => {}
            }
        }
        roles.sort_unstable();
        roles.dedup();

        let address = |kind: &str| {
            let entry = meta::list_at(object, &["status", "addresses"])
                .iter()
                .find(|address| meta::str_at(address, &["type"]) == kind);
            Value::from(entry.map_or(NONE, |address| meta::str_at(address, &["address"])))
        };
        let info = |key: &str| text_or(object, &["status", "nodeInfo", key], "<unknown>");
        vec![
            status.into(),
            if roles.is_empty() { NONE.into() } else { roles.join(",").into() },
            age(object, now),
            text(object, &["status", "nodeInfo", "kubeletVersion"]),
            address("InternalIP"),
            address("ExternalIP"),
            info("osImage"),
            info("kernelVersion"),
            info("containerRuntimeVersion"),
        ]
    }

    fn validate_status(&self, errors: &mut Vec<FieldError>, new: &Value, _old: &Value) {
        validate::cluster::node_status(errors, new);
        validate::cluster::node_addresses(errors, new);
    }
}
