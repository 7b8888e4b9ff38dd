//! Maps each controller to the service account that it writes as. These are Kubernetes' own controller accounts, with
//! their roles and no other permissions. A controller that combines two upstream controllers uses each account for its
//! part.
//!
//! Source of the names and roles: Kubernetes documentation, "Using RBAC Authorization", "Roles for built-in
//! controllers". All are in kube-system.

use crate::action::Action;

/// The controller manager's own user, which is not a service account.
pub const MANAGER: &str = "system:kube-controller-manager";

/// The service account (or [`MANAGER`]) that `controller` uses for `action`.
pub fn account(controller: &str, action: &Action) -> &'static str {
    let plural = match action {
        Action::Create { resource, .. }
        | Action::Update { resource, .. }
        | Action::Patch { resource, .. }
        | Action::Delete { resource, .. } => resource.plural.as_str(),
        Action::Change { object, .. } | Action::Conditions { object, .. } => object.resource.plural.as_str(),
        Action::Finalize { .. } => "namespaces",
        Action::Sign { .. } => "secrets",
        Action::Event(_) | Action::UniqueEvent(_) => "events",
    };
    match (controller, plural) {
        ("deployment", _) => "deployment-controller",
        ("replicaset", _) => "replicaset-controller",
        ("replicationcontroller", _) => "replication-controller",
        ("statefulset", _) => "statefulset-controller",
        ("daemonset", _) => "daemon-set-controller",
        // Finished Jobs are deleted by a different controller upstream.
        ("job", "jobs") if matches!(action, Action::Delete { .. }) => "ttl-after-finished-controller",
        ("job" | "jobstrays", _) => "job-controller",
        ("protection", "persistentvolumes") => "pv-protection-controller",
        ("protection", _) => "pvc-protection-controller",
        ("ephemeral", _) => "ephemeral-volume-controller",
        ("claimtemplates" | "resourceclaims", _) => "resource-claim-controller",
        ("volumes", _) => "persistent-volume-binder",
        ("cronjob", _) => "cronjob-controller",
        ("autoscaler", _) => "horizontal-pod-autoscaler",
        ("endpoints", "endpoints") => "endpoint-controller",
        ("endpoints", _) => "endpointslice-controller",
        ("mirrors", _) => "endpointslicemirroring-controller",
        ("nodes" | "subnets", _) => "node-controller",
        // Upstream has no such controller, and its node controller may not annotate pods.
        ("fencing" | "moves", _) => "statefulset-controller",
        ("balancers", _) => "service-controller",
        // Upstream has no built-in ingress controller.
        ("ingresses" | "gateways" | "networkpolicies", _) => "ingress-controller",
        ("pods" | "finishedpods", _) => "pod-garbage-collector",
        ("namespaces", _) => "namespace-controller",
        ("accounts", "configmaps") => "root-ca-cert-publisher",
        ("accounts", _) => "service-account-controller",
        ("roles", _) => "clusterrole-aggregation-controller",
        ("quota", _) => "resourcequota-controller",
        ("disruption", _) => "disruption-controller",
        ("tokens", _) => "token-cleaner",
        // No service account may write token Secrets. Upstream also uses the controller manager's user here.
        ("credentials", _) => MANAGER,
        // Upstream expires events with an etcd lease. The garbage collector may delete anything.
        ("garbage" | "events", _) => "generic-garbage-collector",
        // An unlisted controller has no permissions, so its first write fails.
        _ => "nobody",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CONTROLLERS;
    use skiff_view::{Key, Resource};

    #[test]
    fn every_controller_has_an_account() {
        for controller in CONTROLLERS {
            let resource = Resource::new("", "v1", "configmaps");
            let action = Action::Patch { resource, key: Key::default(), subresource: None, patch: Default::default() };
            assert_ne!(account(controller.name(), &action), "nobody", "{}", controller.name());
        }
    }
}
