//! Automatically managed APIServices for locally served groups. Their priorities order discovery.

use crate::registry::Registry;
use skiff_json::{Value, json};
use skiff_objects::api_version::api_version;

/// The label of managed APIServices: `onstart` for built-in groups, which are created once, and `true` for CRD groups.
pub const MANAGED: &str = "kube-aggregator.kubernetes.io/automanaged";

/// Each group with its priority and that of its first version, as upstream.
const PRIORITIES: &[(&str, i64, i64)] = &[
    ("", 18000, 1),
    ("apps", 17800, 15),
    ("events.k8s.io", 17750, 15),
    ("authentication.k8s.io", 17700, 15),
    ("authorization.k8s.io", 17600, 15),
    ("autoscaling", 17500, 30),
    ("batch", 17400, 15),
    ("certificates.k8s.io", 17300, 15),
    ("networking.k8s.io", 17200, 15),
    ("policy", 17100, 15),
    ("rbac.authorization.k8s.io", 17000, 15),
    ("storage.k8s.io", 16800, 15),
    ("admissionregistration.k8s.io", 16700, 15),
    ("apiextensions.k8s.io", 16700, 15),
    ("scheduling.k8s.io", 16600, 15),
    ("coordination.k8s.io", 16500, 15),
    ("node.k8s.io", 16300, 15),
    ("discovery.k8s.io", 16200, 15),
    ("resource.k8s.io", 16200, 21),
    ("flowcontrol.apiserver.k8s.io", 16100, 21),
    // As in the metrics-server manifest.
    ("metrics.k8s.io", 100, 100),
];
/// The priorities of CRD groups.
const CRD_PRIORITIES: (i64, i64) = (1000, 100);
/// This group is always served locally, regardless of any APIService.
pub const REGISTRATION_GROUP: &str = "apiregistration.k8s.io";

/// The priority of a locally served group.
pub fn priority(group: &str) -> i64 {
    let builtin_priority = PRIORITIES.iter().find(|(name, ..)| *name == group).map(|(_, priority, _)| *priority);
    builtin_priority.unwrap_or(if group == REGISTRATION_GROUP { i64::MAX } else { CRD_PRIORITIES.0 })
}

/// The APIServices of the kinds that are served here.
pub fn local_api_services(kinds: &Registry) -> Vec<Value> {
    let mut versions: Vec<(&str, &str, bool)> = Vec::new();
    for kind in kinds.served().iter().filter(|kind| kind.group != REGISTRATION_GROUP) {
        let version = (kind.group.as_str(), kind.version.as_str(), kind.is_builtin());
        if !versions.contains(&version) {
            versions.push(version);
        }
    }

    let first_version =
        |group: &str| versions.iter().find(|(other, ..)| *other == group).map(|(_, version, _)| *version);
    let api_service = |(group, version, is_builtin): &(&str, &str, bool)| {
        let priorities = PRIORITIES.iter().find(|(name, ..)| name == group).filter(|_| *is_builtin);
        let (group_priority, version_priority) = match priorities {
            Some((_, priority, first_version_priority)) if first_version(group) == Some(version) => {
                (*priority, *first_version_priority)
            }
            Some((_, priority, _)) => (*priority, 15),
            None => CRD_PRIORITIES,
        };
        json!({
            "apiVersion": api_version(REGISTRATION_GROUP, "v1"),
            "kind": "APIService",
            "metadata": {"name": format!("{version}.{group}"), "labels": {MANAGED: if *is_builtin { "onstart" } else { "true" }}},
            "spec": {
                "group": group, "version": version,
                "groupPriorityMinimum": group_priority, "versionPriority": version_priority,
            },
        })
    };

    versions.iter().map(api_service).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds;
    use crate::registry::Kind;

    #[test]
    fn every_group_has_an_api_service() {
        let kinds = kinds::builtin().with(Kind::new("sea.example.com", "v1", "Ship"));
        let api_services = local_api_services(&kinds);
        for (name, group, version, managed) in [
            ("v1.", 18000, 1, "onstart"),
            ("v2.autoscaling", 17500, 30, "onstart"),
            ("v1.autoscaling", 17500, 15, "onstart"),
            ("v1.sea.example.com", 1000, 100, "true"),
        ] {
            let found = api_services.iter().find(|service| service["metadata"]["name"] == name).expect(name);
            let spec = &found["spec"];
            assert_eq!(
                (&spec["groupPriorityMinimum"], &spec["versionPriority"]),
                (&json!(group), &json!(version)),
                "{name}"
            );
            assert_eq!(found["metadata"]["labels"][MANAGED], managed, "{name}");
        }

        assert!(!api_services.iter().any(|service| service["spec"]["group"] == REGISTRATION_GROUP));
        // Every built-in group must have a priority.
        for kind in kinds::builtin().served().iter().filter(|kind| kind.group != REGISTRATION_GROUP) {
            assert!(PRIORITIES.iter().any(|(group, ..)| *group == kind.group), "{} has no priority", kind.group);
        }
    }
}
