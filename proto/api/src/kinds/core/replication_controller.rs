//! The ReplicationController API kind: the predecessor of ReplicaSet. Source: Kubernetes documentation,
//! "ReplicationController".

use crate::kinds::prelude::*;
use crate::table::workloads::{REPLICAS, replicas};

pub(super) fn kind() -> Kind {
    Kind::builtin("", "v1", "ReplicationController", ReplicationController)
        .short("rc")
        .categories("all")
        .status()
        .scale()
}

struct ReplicationController;

impl Rules for ReplicationController {
    fn defaults(&self, object: &mut Map) {
        defaults::workloads::replication_controller(object);
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["spec"])
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::workloads::replication_controller(errors, object);
    }

    fn validate_status(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::workloads::status_counts(errors, new, old);
    }

    fn selectable(&self) -> Option<Vec<&str>> {
        Some(vec!["status.replicas"])
    }

    fn field(&self, object: &Value, field: &str) -> String {
        match field {
            "status.replicas" => number(object, &field_paths::path(field)).to_string(),
            _ => field_paths::text(object, field),
        }
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(REPLICAS)
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        replicas(object, now, labels(object, &["spec", "selector"]))
    }

    fn orphans_by_default(&self) -> bool {
        true
    }

    fn pod_template(&self) -> Option<&'static [&'static str]> {
        Some(&["spec", "template"])
    }

    fn warnings(&self, out: &mut Vec<String>, object: &Value) {
        warnings::name_of_pods(out, object);
        warnings::template(out, object, &["spec", "template"]);
    }

    fn usage(&self, _object: &Value, used: &mut Usage) {
        quota::count(used, "replicationcontrollers");
    }
}
