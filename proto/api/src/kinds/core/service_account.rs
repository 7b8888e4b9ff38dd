//! ServiceAccount: who a pod is to the API. Rules: Kubernetes documentation, "Service Accounts".

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("", "v1", "ServiceAccount", ServiceAccount).short("sa").sub_of(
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
        heads(&[("Secrets", "string", 0, "Number of secrets it lists"), AGE])
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        vec![meta::list_at(obj, &["secrets"]).len().into(), age(obj, now)]
    }

    fn warnings(&self, out: &mut Vec<String>, object: &Value) {
        const MOUNTABLE: &str = "kubernetes.io/enforce-mountable-secrets";
        if meta::annotation(object, MOUNTABLE).is_some() {
            out.push(format!(
                "metadata.annotations[{MOUNTABLE}]: deprecated in v1.32+; prefer separate namespaces to isolate access to mounted secrets"
            ));
        }
    }

    /// Of a reference to a Secret, only the name counts.
    fn defaults(&self, map: &mut Map<String, Value>) {
        defaults::each(map, "secrets", |secret| secret.retain(|key, _| key == "name"));
    }
}
