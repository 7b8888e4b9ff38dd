//! The NetworkPolicy API kind: ingress and egress rules for pods. Source: Kubernetes documentation, "Network Policies".

use crate::defaults::{each, or, with};
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("networking.k8s.io", "v1", "NetworkPolicy", NetworkPolicy).short("netpol")
}

struct NetworkPolicy;

impl Rules for NetworkPolicy {
    fn defaults(&self, map: &mut Map) {
        with(map, "spec", |spec| {
            for direction in ["ingress", "egress"] {
                each(spec, direction, |rule| each(rule, "ports", |port| or(port, "protocol", "TCP")));
            }
            let has_egress = spec.get("egress").and_then(Value::as_array).is_some_and(|rules| !rules.is_empty());
            or(spec, "policyTypes", if has_egress { json!(["Ingress", "Egress"]) } else { json!(["Ingress"]) });
        });
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["spec"])
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::networking::network_policy(errors, object);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[("Pod-Selector", "string", 0, "Pods that the policy applies to"), AGE])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![selector(object, &["spec", "podSelector"]), age(object, now)]
    }
}
