//! The ReplicaSet API kind: maintains a number of identical pods. Source: Kubernetes documentation, "ReplicaSet".

use crate::kinds::prelude::*;
use crate::table::workloads::{REPLICAS, replicas};

pub(super) fn kind() -> Kind {
    Kind::builtin("apps", "v1", "ReplicaSet", ReplicaSet).short("rs").categories("all").status().scale()
}

struct ReplicaSet;

impl Rules for ReplicaSet {
    fn defaults(&self, object: &mut Map) {
        defaults::workloads::replica_set(object);
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["spec"])
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::workloads::replica_set(errors, object);
    }

    fn validate_change_last(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::workloads::same_selector(errors, new, old);
    }

    fn validate_status(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::workloads::status_counts(errors, new, old);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(REPLICAS)
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        replicas(object, now, selector(object, &["spec", "selector"]))
    }

    fn pod_template(&self) -> Option<&'static [&'static str]> {
        Some(&["spec", "template"])
    }

    fn warnings(&self, out: &mut Vec<String>, object: &Value) {
        warnings::name_of_pods(out, object);
        warnings::template(out, object, &["spec", "template"]);
    }

    fn revalidates_metadata(&self) -> bool {
        false
    }
}
