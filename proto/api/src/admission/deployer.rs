//! The pods and Secrets that would give a project's credential more than its role: root on a node, or another token.
//!
//! Admission rejects them for such a credential, and none is issued for a namespace that has them.

use super::pod_security::SecurityPolicy;
use skiff_json::{Value, json};
use skiff_types::meta;

/// The namespace of the credentials' ServiceAccounts. They have no rights in it, so they cannot mint their own tokens.
pub const NAMESPACE: &str = "skiff-deployers";
/// The group of those accounts.
pub const GROUP: &str = "system:serviceaccounts:skiff-deployers";
/// The ClusterRole that each has in its project's namespace.
pub const ROLE: &str = "skiff:deployer";
pub const ENFORCE_LABEL: &str = "pod-security.kubernetes.io/enforce";

/// Why control of a pod, or of a pod template, exceeds the role.
pub fn excess_of_pod(pod: &Value) -> Option<String> {
    let baseline = SecurityPolicy::of(&json!({"metadata": {"labels": {ENFORCE_LABEL: "baseline"}}}), "enforce");
    let violations = baseline.violations(pod);
    if !violations.is_empty() {
        return Some(format!("violates {}", baseline.describe(&violations)));
    }

    let accounts = ["serviceAccountName", "serviceAccount"].map(|key| meta::str_at(pod, &["spec", key]));
    if let Some(account) = accounts.into_iter().find(|account| !matches!(*account, "" | "default")) {
        return Some(format!("uses the ServiceAccount {account}"));
    }

    let volumes = meta::list_at(pod, &["spec", "volumes"]).iter();
    let mut sources = volumes.flat_map(|volume| meta::list_at(volume, &["projected", "sources"]));
    let has_token = pod["spec"]["automountServiceAccountToken"] != false
        || sources.any(|source| source["serviceAccountToken"].is_object());
    has_token.then(|| "mounts a ServiceAccount token (set automountServiceAccountToken: false)".into())
}

/// Why access to a Secret exceeds the role.
pub fn excess_of_secret(secret: &Value) -> Option<String> {
    (secret["type"] == "kubernetes.io/service-account-token").then(|| "holds a ServiceAccount token".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_baseline_pod_without_a_token_is_within_the_role() {
        for (field, value, expected) in [
            ("serviceAccountName", json!("default"), None),
            ("serviceAccountName", json!("operator"), Some("uses")),
            ("serviceAccount", json!("operator"), Some("uses")),
            ("automountServiceAccountToken", Value::Null, Some("mounts")),
            ("volumes", json!([{"projected": {"sources": [{"serviceAccountToken": {}}]}}]), Some("mounts")),
            ("volumes", json!([{"name": "root", "hostPath": {"path": "/"}}]), Some("violates")),
            ("hostPID", json!(true), Some("violates")),
        ] {
            let mut pod = json!({"spec": {"automountServiceAccountToken": false}});
            pod["spec"][field] = value;

            assert_eq!(excess_of_pod(&pod).as_deref().and_then(|text| text.split(' ').next()), expected, "{pod}");
        }
    }
}
