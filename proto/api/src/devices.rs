//! Claims of devices, as the scheduler, their controller and nodes all read them. Source: Kubernetes API reference, `resource.k8s.io/v1`.

use crate::meta;
use crate::requirement::{Labels, NodeTerm};
use k8s_openapi::api::core::v1::NodeSelector;
use serde::Deserialize as _;
use serde_json::{Value, json};

pub use crate::cel::DeviceSelectors;

/// Holds a claim for as long as it has devices, or may get some.
pub const PROTECTION: &str = "resource.kubernetes.io/delete-protection";
/// How many a claim can be reserved for.
pub const USERS_MAX: usize = 256;

/// Driver, pool and name: no two devices of a cluster have the same.
pub type DeviceId = [String; 3];

/// The devices that an allocation keeps from others.
pub fn held(allocation: &Value) -> impl Iterator<Item = DeviceId> {
    let results = meta::list_at(allocation, &["devices", "results"]).iter().filter(|one| one["adminAccess"] != true);
    results.map(|one| ["driver", "pool", "device"].map(|field| meta::str_at(one, &[field]).to_owned()))
}

/// Whether the `nodeSelector` of an allocation, a slice or a device means a node. Without one, all are meant.
pub fn reaches(what: &Value, node: &str, labels: &Labels) -> bool {
    let means = |all: NodeSelector| all.node_selector_terms.iter().any(|term| NodeTerm::of(term).matches(node, labels));
    what["nodeSelector"].is_null() || NodeSelector::deserialize(&what["nodeSelector"]).is_ok_and(means)
}

/// Those for whom a claim is reserved.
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
