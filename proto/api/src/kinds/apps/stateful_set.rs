//! StatefulSet: pods with names that stay. Rules: Kubernetes documentation, "StatefulSets".

use crate::kinds::prelude::*;
use crate::table::workloads::ready_of_wanted;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("apps", "v1", "StatefulSet", StatefulSet).short("sts").categories("all").status().scale()
}

struct StatefulSet;

impl Rules for StatefulSet {
    fn defaults(&self, object: &mut Map<String, Value>) {
        defaults::workloads::stateful_set(object);
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["spec"])
    }

    fn validate(&self, errs: &mut Vec<FieldError>, object: &Value) {
        validate::workloads::stateful_set(errs, object);
    }

    /// The spec as a whole is looked at first: what may not change is told once.
    fn validate_change_last(&self, errs: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::workloads::stateful_set_update(errs, new, old);
    }

    fn validate_status(&self, errs: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::workloads::status_counts(errs, new, old);
    }

    fn columns(&self) -> Vec<Column> {
        heads(&[("Ready", "string", 0, "Pods ready, of those wanted"), AGE, CONTAINERS, IMAGES])
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let [names, images] = template_containers(obj);
        vec![ready_of_wanted(obj), age(obj, now), names, images]
    }

    fn pod_template(&self) -> Option<&'static [&'static str]> {
        Some(&["spec", "template"])
    }

    fn warnings(&self, out: &mut Vec<String>, object: &Value) {
        warnings::name_of_pods(out, object);
        warnings::name_in_label(out, object);
        warnings::template(out, object, &["spec", "template"]);
    }

    fn without_effect(&self, out: &mut Vec<String>, subresource: &str, object: &Value) {
        if !subresource.is_empty() {
            return;
        }
        warnings::idle::pod(out, meta::at(object, &["spec", "template", "spec"]), "spec.template.spec");
    }

    fn revalidates_metadata(&self) -> bool {
        false
    }
}
