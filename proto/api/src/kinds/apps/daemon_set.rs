//! The DaemonSet API kind: runs one pod on every node. Source: Kubernetes documentation, "DaemonSet".

use crate::defaults::TEMPLATE_GENERATION;
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("apps", "v1", "DaemonSet", DaemonSet).short("ds").categories("all").status()
}

struct DaemonSet;

impl Rules for DaemonSet {
    fn defaults(&self, object: &mut Map) {
        defaults::workloads::daemon_set(object);
    }

    fn prepare_create(&self, object: &mut Value) {
        meta::set_annotation(object, TEMPLATE_GENERATION, "1");
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        let old_generation: i64 =
            meta::annotation(old, TEMPLATE_GENERATION).and_then(|generation| generation.parse().ok()).unwrap_or(0);
        let is_changed = meta::at(new, &["spec", "template"]) != meta::at(old, &["spec", "template"]);
        meta::set_annotation(
            new,
            TEMPLATE_GENERATION,
            &old_generation.saturating_add(i64::from(is_changed)).to_string(),
        );
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["spec"])
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::workloads::daemon_set(errors, object);
    }

    fn validate_change_last(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::workloads::same_selector(errors, new, old);
    }

    fn validate_status(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::workloads::status_counts(errors, new, old);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("Desired", "integer", 0, "Nodes that should run the pod"),
            ("Current", "integer", 0, "Nodes that are running the pod"),
            ("Ready", "integer", 0, "Nodes where the pod is ready"),
            ("Up-to-date", "integer", 0, "Nodes with the newest template"),
            ("Available", "integer", 0, "Nodes where the pod is available"),
            ("Node Selector", "string", 0, "Labels of the nodes that should run the pod"),
            AGE,
            CONTAINERS,
            IMAGES,
            SELECTOR,
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let [names, images] = template_containers(object);
        let count = |key: &str| Value::from(number(object, &["status", key]));
        vec![
            count("desiredNumberScheduled"),
            count("currentNumberScheduled"),
            count("numberReady"),
            count("updatedNumberScheduled"),
            count("numberAvailable"),
            labels(object, &["spec", "template", "spec", "nodeSelector"]),
            age(object, now),
            names,
            images,
            selector(object, &["spec", "selector"]),
        ]
    }

    fn pod_template(&self) -> Option<&'static [&'static str]> {
        Some(&["spec", "template"])
    }

    fn revalidates_metadata(&self) -> bool {
        false
    }
}
