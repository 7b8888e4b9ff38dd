//! PodDisruptionBudget (PDB): limits voluntary disruptions. Source: Kubernetes documentation, "Disruptions".

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("policy", "v1", "PodDisruptionBudget", PodDisruptionBudget).short("pdb").status()
}

struct PodDisruptionBudget;

impl Rules for PodDisruptionBudget {
    fn generation(&self) -> Generation {
        Generation::Of(&["spec"])
    }

    fn requires_resource_version(&self) -> bool {
        true
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::policy::disruption_budget(errors, object);
    }

    fn validate_status(&self, errors: &mut Vec<FieldError>, new: &Value, _old: &Value) {
        validate::policy::disruption_budget_status(errors, new);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("Min Available", "string", 0, "Minimum number of available pods"),
            ("Max Unavailable", "string", 0, "Maximum number of unavailable pods"),
            ("Allowed Disruptions", "integer", 0, "Pods that may be evicted now"),
            AGE,
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![
            int_or_string(object, &["spec", "minAvailable"], "N/A"),
            int_or_string(object, &["spec", "maxUnavailable"], "N/A"),
            number(object, &["status", "disruptionsAllowed"]).into(),
            age(object, now),
        ]
    }

    fn revalidates_metadata(&self) -> bool {
        false
    }
}
