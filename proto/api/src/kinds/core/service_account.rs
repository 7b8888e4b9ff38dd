//! The ServiceAccount API kind: the API identity of pods. Source: Kubernetes documentation, "Service Accounts".

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("", "v1", "ServiceAccount", ServiceAccount).short("sa").sub_of(
        "token",
        "authentication.k8s.io",
        "v1",
        "TokenRequest",
        "create",
    )
}

struct ServiceAccount;

impl Rules for ServiceAccount {
    fn is_returned_by_deletion(&self) -> bool {
        true
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[("Secrets", "string", 0, "Number of referenced secrets"), AGE])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![meta::list_at(object, &["secrets"]).len().into(), age(object, now)]
    }

    fn warnings(&self, out: &mut Vec<String>, object: &Value) {
        const MOUNTABLE: &str = "kubernetes.io/enforce-mountable-secrets";
        if meta::annotation(object, MOUNTABLE).is_some() {
            out.push(format!(
                "metadata.annotations[{MOUNTABLE}]: deprecated in v1.32+; prefer separate namespaces to isolate access to mounted secrets"
            ));
        }
    }

    /// Secret references retain only their name.
    fn defaults(&self, map: &mut Map) {
        defaults::each(map, "secrets", |secret| secret.retain(|key, _| key == "name"));
    }
}
