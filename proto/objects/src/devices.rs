//! ResourceClaim accessors shared by the scheduler, the claim controller and nodes. Source: Kubernetes API reference,
//! `resource.k8s.io/v1`.

use crate::requirement::{Labels, NodeTerm};
use k8s_openapi::api::core::v1::NodeSelector;
use serde::Deserialize as _;
use skiff_json::{Value, json};
use skiff_types::meta;

/// The finalizer on a claim that has, or may get, devices.
pub const PROTECTION: &str = "resource.kubernetes.io/delete-protection";
/// Maximum consumers of one claim.
pub const USERS_MAX: usize = 256;

/// Driver, pool and device name, unique within a cluster.
pub type DeviceId = [String; 3];

/// The devices that an allocation holds exclusively.
pub fn allocated_devices(allocation: &Value) -> impl Iterator<Item = DeviceId> {
    let results =
        meta::list_at(allocation, &["devices", "results"]).iter().filter(|result| result["adminAccess"] != true);
    results.map(|result| ["driver", "pool", "device"].map(|field| meta::str_at(result, &[field]).to_owned()))
}

/// Whether the `nodeSelector` of an allocation, slice or device matches a node. A missing selector matches all.
pub fn matches_node(parent: &Value, node: &str, labels: &Labels) -> bool {
    let selects_node = |selector: NodeSelector| {
        selector.node_selector_terms.iter().any(|term| NodeTerm::of(term).matches(node, labels))
    };
    parent["nodeSelector"].is_null() || NodeSelector::deserialize(&parent["nodeSelector"]).is_ok_and(selects_node)
}

/// The consumers that a claim is reserved for.
pub fn users(claim: &Value) -> &[Value] {
    meta::list_at(claim, &["status", "reservedFor"])
}

pub fn is_reserved(claim: &Value, uid: &str) -> bool {
    users(claim).iter().any(|user| user["uid"] == uid)
}

/// A pod as one of a claim's [`users`].
pub fn user(name: &str, uid: &str) -> Value {
    json!({"resource": "pods", "name": name, "uid": uid})
}
