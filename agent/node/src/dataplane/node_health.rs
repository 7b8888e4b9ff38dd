//! The responses of kube-proxy's health port, by which external load balancers choose nodes for Services with
//! `externalTrafficPolicy: Cluster`. Source: Kubernetes documentation, "Virtual IPs and Service Proxies".

use http::StatusCode;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;
use skiff_json::{Value, json};

/// How long the Service rules may be out of date, as in kube-proxy.
const STALE_AFTER_SECONDS: u32 = 60;
/// The cluster autoscaler sets this taint before it deletes a node.
const TO_BE_DELETED: &str = "ToBeDeletedByClusterAutoscaler";

/// The last known state. A stopped agent does not change it, because the rules keep working.
#[derive(Clone, Copy)]
pub struct NodeHealth {
    pub is_eligible: bool,
    pub rules_failing_seconds: u32,
}

/// False for a node that is about to be deleted, so that load balancers drain it.
pub fn is_eligible(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    node.metadata.deletion_timestamp.is_none() && taints.all(|taint| taint.key != TO_BE_DELETED)
}

impl NodeHealth {
    pub fn has_current_rules(self) -> bool {
        self.rules_failing_seconds < STALE_AFTER_SECONDS
    }

    pub fn respond(self, path: &str, now: Timestamp) -> (StatusCode, Value) {
        let updated = now.checked_sub(SignedDuration::from_secs(self.rules_failing_seconds.into())).unwrap_or(now);
        let mut is_ok = self.has_current_rules();
        let mut body = json!({"lastUpdated": updated.to_string(), "currentTime": now.to_string(), "healthy": is_ok});

        match path {
            "/livez" => {}
            "/healthz" => {
                is_ok &= self.is_eligible;
                body["nodeEligible"] = self.is_eligible.into();
            }
            _ => return (StatusCode::NOT_FOUND, json!({"paths": ["/healthz", "/livez"]})),
        }
        (if is_ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_healthz_depends_on_the_node() {
        for (node, rules_failing_seconds, expect) in [
            (json!({"spec": {"unschedulable": true}}), 59, [200, 200, 404]),
            (json!({}), 60, [503, 503, 404]),
            (json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}), 0, [503, 200, 404]),
            (json!({"spec": {"taints": [{"key": TO_BE_DELETED, "effect": "NoSchedule"}]}}), 0, [503, 200, 404]),
        ] {
            let is_eligible = is_eligible(&skiff_json::from_value(node.clone()).unwrap());
            let health = NodeHealth { is_eligible, rules_failing_seconds };

            let codes = ["/healthz", "/livez", "/"].map(|path| health.respond(path, Timestamp::UNIX_EPOCH).0.as_u16());
            assert_eq!(codes, expect, "{node}");
        }
    }
}
