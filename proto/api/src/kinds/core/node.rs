//! Node: a machine that runs pods. It registers together with its status. Rules: Kubernetes API reference, "Node".

use crate::defaults::{or, with};
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("", "v1", "Node", Node).cluster().short("no").status().sub_of(
        "proxy",
        "",
        "v1",
        "NodeProxyOptions",
        PROXY,
    )
}

struct Node;

impl Rules for Node {
    /// What a node has can all be used, until it says otherwise.
    fn defaults(&self, map: &mut Map<String, Value>) {
        // The old field is the first of the new one; a writer may give either.
        with(map, "spec", |spec| {
            let single = defaults::text(spec, "podCIDR").to_string();
            let first = spec.get("podCIDRs").and_then(|l| l.get(0)).and_then(Value::as_str).unwrap_or("").to_string();
            if !single.is_empty() && single != first {
                spec.insert("podCIDRs".into(), json!([single]));
            } else if single.is_empty() && !first.is_empty() {
                spec.insert("podCIDR".into(), first.into());
            }
        });
        with(map, "status", |status| {
            if let Some(capacity) = status.get("capacity").cloned() {
                or(status, "allocatable", capacity);
            }
        });
    }

    fn brings_status(&self) -> bool {
        true
    }

    fn validate(&self, errs: &mut Vec<FieldError>, object: &Value) {
        validate::cluster::node(errs, object);
    }

    fn validate_change_last(&self, errs: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::cluster::node_update(errs, new, old);
    }

    fn selectable(&self) -> Option<Vec<&str>> {
        Some(vec!["spec.unschedulable"])
    }

    fn field(&self, object: &Value, field: &str) -> String {
        match field {
            "spec.unschedulable" => meta::bool_at(object, &places::path(field)).to_string(),
            _ => places::text(object, field),
        }
    }

    fn columns(&self) -> Vec<Column> {
        heads(&[
            ("Status", "string", 0, "Whether pods run there"),
            ("Roles", "string", 0, "What the node is for"),
            AGE,
            ("Version", "string", 0, "Version of its agent"),
            ("Internal-IP", "string", 1, "Its address inside the cluster"),
            ("External-IP", "string", 1, "Its address outside"),
            ("OS-Image", "string", 1, "Operating system"),
            ("Kernel-Version", "string", 1, "Kernel"),
            ("Container-Runtime", "string", 1, "What runs its containers"),
        ])
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let ready =
            meta::list_at(obj, &["status", "conditions"]).iter().find(|c| meta::str_at(c, &["type"]) == "Ready");
        let mut status = match ready {
            Some(c) if meta::str_at(c, &["status"]) == "True" => "Ready".to_string(),
            Some(_) => "NotReady".to_string(),
            None => "Unknown".to_string(),
        };
        if meta::bool_at(obj, &["spec", "unschedulable"]) {
            status.push_str(",SchedulingDisabled");
        }
        let mut roles: Vec<&str> = Vec::new();
        for (key, value) in meta::labels(obj).into_iter().flatten() {
            match key.strip_prefix("node-role.kubernetes.io/") {
                Some(role) if !role.is_empty() => roles.push(role),
                _ if key == "kubernetes.io/role" => roles.extend(value.as_str().filter(|v| !v.is_empty())),
                _ => {}
            }
        }
        roles.sort_unstable();
        roles.dedup();
        let address = |kind: &str| {
            let found =
                meta::list_at(obj, &["status", "addresses"]).iter().find(|a| meta::str_at(a, &["type"]) == kind);
            Value::from(found.map_or(NONE, |a| meta::str_at(a, &["address"])))
        };
        let info = |key: &str| text_or(obj, &["status", "nodeInfo", key], "<unknown>");
        vec![
            status.into(),
            if roles.is_empty() { NONE.into() } else { roles.join(",").into() },
            age(obj, now),
            text(obj, &["status", "nodeInfo", "kubeletVersion"]),
            address("InternalIP"),
            address("ExternalIP"),
            info("osImage"),
            info("kernelVersion"),
            info("containerRuntimeVersion"),
        ]
    }

    fn validate_status(&self, errs: &mut Vec<FieldError>, new: &Value, _old: &Value) {
        validate::cluster::node_status(errs, new);
        validate::cluster::node_addresses(errs, new);
    }
}
