//! The pods and Secrets that would give a project's credential more than its role: root on a node, another token, or
//! power over another namespace.
//!
//! Admission rejects them for such a credential, and none is issued for a namespace that has them.

use super::deployer_fields::first_denied;
use super::pod_security::SecurityPolicy;
use crate::schema::Schema;
use skiff_json::{Value, json};
use skiff_types::cidr::Cidr;
use skiff_types::meta;
use std::net::IpAddr;

/// The namespace of the credentials' ServiceAccounts. They have no rights in it, so they cannot mint their own tokens.
pub const NAMESPACE: &str = "skiff-deployers";
/// The group of those accounts.
pub const GROUP: &str = "system:serviceaccounts:skiff-deployers";
/// The ClusterRole that each has in its project's namespace.
pub const ROLE: &str = "skiff:deployer";
pub const ENFORCE_LABEL: &str = "pod-security.kubernetes.io/enforce";
/// A namespace's annotation with the external IPs that its credentials may use, besides the nodes' addresses.
pub const ALLOWED_EXTERNAL_IPS: &str = "skiff.dev/allowed-external-ips";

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
    if has_token {
        return Some("mounts a ServiceAccount token (set automountServiceAccountToken: false)".into());
    }

    // The agent neither evicts nor limits such a pod.
    let class = meta::str_at(pod, &["spec", "priorityClassName"]);
    if class.starts_with("system-") {
        return Some(format!("has the priority class {class}"));
    }
    first_denied(Schema::by_name("core.v1.PodSpec")?, &pod["spec"]).map(|path| format!("sets spec.{path}"))
}

/// Why a pod, or a pod template, could preempt those of other namespaces. `classes` are all PriorityClasses.
pub fn excess_priority(pod: &Value, classes: &[&Value]) -> Option<String> {
    let name = meta::str_at(pod, &["spec", "priorityClassName"]);
    let value_of = |class: &&Value| meta::i64_at(class, &["value"]).unwrap_or(0);
    let default = classes.iter().filter(|class| meta::bool_at(class, &["globalDefault"])).map(value_of).min();

    // A class that is created later could have any value.
    let value = classes.iter().find(|class| meta::name(class) == name).map(value_of);
    let is_allowed = name.is_empty() || value.is_some_and(|value| value <= default.unwrap_or(0));
    (!is_allowed).then(|| format!("has the priority class {name} (missing, or above the default priority)"))
}

/// Why a Service must not have this external IP. Nodes send it all traffic for that address, also other namespaces'.
///
/// `allowed` is the namespace's annotation [`ALLOWED_EXTERNAL_IPS`].
pub fn excess_external_ip(ip: IpAddr, of_nodes: &[IpAddr], allowed: &str) -> Option<String> {
    let parse = |range: &str| range.parse().map(Cidr::host).ok().or_else(|| range.parse().ok());
    let mut ranges = allowed.split(',').map(str::trim).filter_map(parse);

    let is_allowed = of_nodes.contains(&ip) || ranges.any(|range| range.contains(ip));
    (!is_allowed).then(|| {
        format!("publishes a port on {ip} (no node's address, and not in the namespace's {ALLOWED_EXTERNAL_IPS})")
    })
}

/// Why access to a Secret exceeds the role.
pub fn excess_of_secret(secret: &Value) -> Option<String> {
    (secret["type"] == "kubernetes.io/service-account-token").then(|| "holds a ServiceAccount token".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_priority_is_at_most_the_default() {
        let class = |name: &str, value: i64| json!({"metadata": {"name": name}, "value": value});
        let low = class("low", -5);
        let high = class("high", 100);
        let mut usual = class("usual", 100);
        usual["globalDefault"] = json!(true);

        for (name, classes, is_allowed) in [
            ("", vec![], true),
            ("low", vec![&low, &high], true),
            ("high", vec![&low, &high], false),
            ("high", vec![&high, &usual], true),
            ("low", vec![&high], false),
        ] {
            let pod = json!({"spec": {"priorityClassName": name}});
            assert_eq!(excess_priority(&pod, &classes).is_none(), is_allowed, "{name} among {classes:?}");
        }
    }

    #[test]
    fn an_external_ip_is_a_nodes_or_was_allowed() {
        let of_nodes = ["192.0.2.11".parse().unwrap()];

        for (ip, is_allowed) in [
            ("192.0.2.11", true),
            ("192.0.2.1", false),
            ("100.64.0.9", true),
            ("100.64.1.9", false),
            ("2001:db8::7", true),
            ("2001:db8::8", false),
        ] {
            let excess = excess_external_ip(ip.parse().unwrap(), &of_nodes, "100.64.0.0/24, 2001:db8::7,odd");
            assert_eq!(excess.is_none(), is_allowed, "{ip}");
        }
    }

    #[test]
    fn only_a_baseline_pod_without_a_token_is_within_the_role() {
        let apart_from =
            |term: Value| json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});

        for (field, value, expected) in [
            ("serviceAccountName", json!("default"), None),
            ("serviceAccountName", json!("operator"), Some("uses")),
            ("serviceAccount", json!("operator"), Some("uses")),
            ("automountServiceAccountToken", Value::Null, Some("mounts")),
            ("volumes", json!([{"projected": {"sources": [{"serviceAccountToken": {}}]}}]), Some("mounts")),
            ("volumes", json!([{"name": "root", "hostPath": {"path": "/"}}]), Some("violates")),
            ("hostPID", json!(true), Some("violates")),
            ("hostPID", json!(false), None),
            ("priorityClassName", json!("system-node-critical"), Some("has")),
            ("priorityClassName", json!("skiff-build"), None),
            ("volumes", json!([{"name": "data", "nfs": {"server": "nas", "path": "/"}}]), None),
            ("volumes", json!([{"name": "disk", "iscsi": {}}]), Some("sets")),
            ("volumes", json!([{"projected": {"sources": [{"podCertificate": {}}]}}]), Some("sets")),
            ("affinity", apart_from(json!({"topologyKey": "zone", "namespaces": []})), None),
            ("affinity", apart_from(json!({"topologyKey": "zone", "namespaceSelector": {}})), Some("sets")),
        ] {
            let mut pod = json!({"spec": {"automountServiceAccountToken": false}});
            pod["spec"][field] = value;

            assert_eq!(excess_of_pod(&pod).as_deref().and_then(|text| text.split(' ').next()), expected, "{pod}");
        }
    }
}
