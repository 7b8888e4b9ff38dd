//! The Pod kind's API definition. Most of its logic is in `defaults`, `validate`, `strategy` and `table`. Source:
//! Kubernetes API reference, "Pod".

use crate::kinds::prelude::*;
use crate::table::pods;

pub(super) fn kind() -> Kind {
    Kind::builtin("", "v1", "Pod", Pod)
        .short("po")
        .categories("all")
        .status()
        .sub_of("attach", "", "v1", "PodAttachOptions", "create,get")
        .sub_of("binding", "", "v1", "Binding", "create")
        .sub("ephemeralcontainers", RW)
        .sub_of("eviction", "policy", "v1", "Eviction", "create")
        .sub_of("exec", "", "v1", "PodExecOptions", "create,get")
        .sub("log", "get")
        .sub_of("portforward", "", "v1", "PodPortForwardOptions", "create,get")
        .sub_of("proxy", "", "v1", "PodProxyOptions", PROXY)
        .sub("resize", RW)
}

struct Pod;

impl Rules for Pod {
    fn defaults_of_changes(&self, object: &mut Map, old: &Value) {
        defaults::pod::pod(object, old);
    }

    fn prepare_create(&self, object: &mut Value) {
        strategy::pod::create(object);
    }

    /// Admission set these fields on create, so a client that replaces the pod from its manifest omits them.
    fn prepare_update(&self, new: &mut Value, old: &Value) {
        for key in ["priority", "preemptionPolicy"] {
            if meta::at(new, &["spec", key]).is_none() && meta::at(old, &["spec", key]).is_some() {
                strategy::set_member(new, "spec", key, meta::at(old, &["spec", key]).cloned());
            }
        }
    }

    fn prepare_status_update(&self, new: &mut Value, old: &Value) {
        strategy::keep_metadata(new, old, &["ownerReferences", "deletionTimestamp"]);
        // Older clients omit these fields.
        for key in ["qosClass", "observedGeneration"] {
            if meta::at(new, &["status", key]).is_none() {
                strategy::set_member(new, "status", key, meta::at(old, &["status", key]).cloned());
            }
        }
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["spec"])
    }

    fn status_resets(&self) -> &'static [&'static str] {
        &["deletionTimestamp", "ownerReferences"]
    }

    fn validate_create(&self, errors: &mut Vec<FieldError>, _kind: KindFacts<'_>, object: &Value) {
        validate::pod::create(errors, object);
    }

    fn validate_update(&self, errors: &mut Vec<FieldError>, _kind: KindFacts<'_>, new: &Value, old: &Value) {
        validate::pod::update(errors, new, old);
    }

    fn validate_status_update(&self, errors: &mut Vec<FieldError>, _kind: KindFacts<'_>, new: &Value, old: &Value) {
        validate::pod::status_update(errors, new, old);
    }

    fn deletion(&self) -> Deletion {
        Deletion::Graceful
    }

    fn grace_period(&self, object: &Value, requested: Option<i64>) -> i64 {
        strategy::pod::grace_period(object, requested)
    }

    fn is_returned_by_deletion(&self) -> bool {
        true
    }

    fn selectable(&self) -> Option<Vec<&str>> {
        Some(vec![
            "spec.nodeName",
            "spec.restartPolicy",
            "spec.schedulerName",
            "spec.serviceAccountName",
            "spec.hostNetwork",
            "status.phase",
            "status.podIP",
            "status.podIPs",
            "status.nominatedNodeName",
        ])
    }

    fn field(&self, object: &Value, field: &str) -> String {
        match field {
            "spec.hostNetwork" => meta::bool_at(object, &field_paths::path(field)).to_string(),
            "status.podIPs" => {
                let ips = meta::list_at(object, &field_paths::path(field)).iter().map(|ip| meta::str_at(ip, &["ip"]));
                ips.collect::<Vec<_>>().join(",")
            }
            _ => field_paths::text(object, field),
        }
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&pods::COLUMNS)
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        pods::cells(object, now)
    }

    /// Marks the rows of terminated pods, so that clients can hide them.
    fn row_conditions(&self, object: &Value) -> Option<Value> {
        let (reason, message) = match meta::str_at(object, &["status", "phase"]) {
            "Succeeded" => ("Succeeded", "The pod has completed successfully."),
            "Failed" => ("Failed", "The pod failed."),
            _ => return None,
        };
        Some(json!([{"type": "Completed", "status": "True", "reason": reason, "message": message}]))
    }

    fn warnings(&self, out: &mut Vec<String>, object: &Value) {
        warnings::hostname(out, object);
        warnings::pod(out, object, "");
    }

    fn has_same_warnings(&self, new: &Value, old: &Value) -> bool {
        let annotation_warnings = |pod| {
            let mut messages = Vec::new();
            warnings::annotations(&mut messages, pod, "");
            messages
        };
        new["spec"].is_copy_of(&old["spec"]) && annotation_warnings(new) == annotation_warnings(old)
    }

    fn no_effect_warnings(&self, out: &mut Vec<String>, subresource: &str, object: &Value) {
        if subresource.is_empty() {
            no_effect::pod(out, object.get("spec"), "spec");
        }
    }

    /// A terminated pod counts only toward the object count.
    fn usage(&self, object: &Value, used: &mut Usage) {
        if !matches!(meta::str_at(object, &["status", "phase"]), "Succeeded" | "Failed") {
            quota::count(used, "pods");
            quota::pod_usage(object, used);
        }
    }

    fn usage_grows(&self) -> bool {
        true
    }

    fn is_in_scope(&self, object: &Value, scope: &str, operator: &str, values: &[Value]) -> bool {
        quota::pod_in_scope(object, scope, operator, values)
    }

    fn runs_containers(&self) -> bool {
        true
    }
}
