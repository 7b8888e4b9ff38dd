//! PodDisruptionBudget: how many pods may be missing on purpose. Rules: Kubernetes documentation, "Disruptions".

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("policy", "v1", "PodDisruptionBudget", PodDisruptionBudget).short("pdb").status()
}

struct PodDisruptionBudget;

impl Rules for PodDisruptionBudget {
    fn generation(&self) -> Generation {
        Generation::Of(&["spec"])
    }

    fn must_name_version(&self) -> bool {
        true
    }

    fn validate(&self, errs: &mut Vec<FieldError>, object: &Value) {
        validate::policy::disruption_budget(errs, object);
    }

    fn validate_status(&self, errs: &mut Vec<FieldError>, new: &Value, _old: &Value) {
        validate::policy::disruption_budget_status(errs, new);
    }

    fn columns(&self) -> Vec<Column> {
        heads(&[
            ("Min Available", "string", 0, "Pods that must stay"),
            ("Max Unavailable", "string", 0, "Pods that may be missing"),
            ("Allowed Disruptions", "integer", 0, "Pods that may be evicted now"),
            AGE,
        ])
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        vec![
            int_or_string(obj, &["spec", "minAvailable"], "N/A"),
            int_or_string(obj, &["spec", "maxUnavailable"], "N/A"),
            number(obj, &["status", "disruptionsAllowed"]).into(),
            age(obj, now),
        ]
    }

    fn revalidates_metadata(&self) -> bool {
        false
    }
}
