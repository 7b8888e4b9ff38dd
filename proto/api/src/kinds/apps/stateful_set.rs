//! The StatefulSet API kind: pods with stable identities. Source: Kubernetes documentation, "StatefulSets".

use crate::kinds::prelude::*;
use crate::table::workloads::ready_of_desired;

pub(super) fn kind() -> Kind {
    Kind::builtin("apps", "v1", "StatefulSet", StatefulSet).short("sts").categories("all").status().scale()
}

struct StatefulSet;

impl Rules for StatefulSet {
    fn defaults(&self, object: &mut Map) {
        defaults::workloads::stateful_set(object);
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["spec"])
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::workloads::stateful_set(errors, object);
    }

    /// Compares the entire spec, so that changes to immutable fields produce a single error.
    fn validate_change_last(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::workloads::stateful_set_update(errors, new, old);
    }

    fn validate_status(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::workloads::status_counts(errors, new, old);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[("Ready", "string", 0, "Ready pods out of desired pods"), AGE, CONTAINERS, IMAGES])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let [names, images] = template_containers(object);
        vec![ready_of_desired(object), age(object, now), names, images]
    }

    fn pod_template(&self) -> Option<&'static [&'static str]> {
        Some(&["spec", "template"])
    }

    fn warnings(&self, out: &mut Vec<String>, object: &Value) {
        warnings::name_of_pods(out, object);
        warnings::name_in_label(out, object);
        warnings::template(out, object, &["spec", "template"]);
    }

    fn no_effect_warnings(&self, out: &mut Vec<String>, subresource: &str, object: &Value) {
        if !subresource.is_empty() {
            return;
        }
        no_effect::pod(out, meta::at(object, &["spec", "template", "spec"]), "spec.template.spec");
    }

    fn revalidates_metadata(&self) -> bool {
        false
    }
}
