//! The Deployment API kind: replicated pods with rolling updates. Source: Kubernetes documentation, "Deployments".

use crate::kinds::prelude::*;
use crate::table::workloads::ready_of_desired;

pub(super) fn kind() -> Kind {
    Kind::builtin("apps", "v1", "Deployment", Deployment).short("deploy").categories("all").status().scale()
}

struct Deployment;

impl Rules for Deployment {
    fn defaults(&self, object: &mut Map) {
        defaults::workloads::deployment(object);
    }

    fn prepare_status_update(&self, new: &mut Value, old: &Value) {
        strategy::keep_metadata(new, old, &["labels"]);
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["spec", "metadata.annotations"])
    }

    fn status_resets(&self) -> &'static [&'static str] {
        &["labels"]
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::workloads::deployment(errors, object);
    }

    fn validate_change_last(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::workloads::same_selector(errors, new, old);
    }

    fn validate_status(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::workloads::status_counts(errors, new, old);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("Ready", "string", 0, "Ready pods out of desired pods"),
            ("Up-to-date", "integer", 0, "Pods that use the latest template"),
            ("Available", "integer", 0, "Pods that have been ready long enough"),
            AGE,
            CONTAINERS,
            IMAGES,
            SELECTOR,
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let [names, images] = template_containers(object);
        vec![
            ready_of_desired(object),
            number(object, &["status", "updatedReplicas"]).into(),
            number(object, &["status", "availableReplicas"]).into(),
            age(object, now),
            names,
            images,
            selector(object, &["spec", "selector"]),
        ]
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
