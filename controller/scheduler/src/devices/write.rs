//! The ResourceClaim patch for a scheduling decision. It is computed from the claim's latest state, because pods that
//! share a claim are bound concurrently.

use skiff_json::{Value, json};
use skiff_objects::devices::{PROTECTION, is_reserved, user, users};
use skiff_types::meta;
use skiff_view::Identity;
use std::sync::Arc;

/// The pending write for one claim of a pod.
#[derive(Clone, Debug, PartialEq)]
pub struct ClaimWrite {
    /// The claim as it was when the decision was made.
    pub claim: Arc<Identity>,
    /// The allocation to reserve for the pod. None releases the claim.
    pub allocation: Option<Value>,
}

impl ClaimWrite {
    /// The subresource and a merge patch for the `latest` claim, with a version precondition. None if no write is
    /// needed.
    ///
    /// # Errors
    /// The claim has changed since the pod's node was chosen.
    pub fn patch(&self, latest: &Value, pod: &str, uid: &str) -> Result<Option<(&'static str, Value)>, String> {
        let version = meta::resource_version(latest);
        let current_allocation = &latest["status"]["allocation"];
        let status =
            |status: Value| Some(("status", json!({"metadata": {"resourceVersion": version}, "status": status})));
        let mut reserved_for: Vec<_> = users(latest).iter().filter(|user| user["uid"] != uid).cloned().collect();
        let is_unchanged = version == self.claim.resource_version;

        let Some(allocation) = &self.allocation else {
            if is_reserved(latest, uid) {
                return Ok(status(json!({"reservedFor": reserved_for})));
            }
            // An assumed allocation ends with any new version, so any change works. The controller reverts this one.
            let others: Vec<_> =
                meta::finalizers(latest).into_iter().filter(|finalizer| *finalizer != PROTECTION).collect();
            return Ok(
                is_unchanged.then(|| ("", json!({"metadata": {"resourceVersion": version, "finalizers": others}})))
            );
        };

        let is_allocatable =
            is_unchanged && current_allocation.is_null() && meta::finalizers(latest).contains(&PROTECTION);
        let has_changed = !is_allocatable && current_allocation != allocation;
        if has_changed || meta::is_being_deleted(latest) {
            return Err(format!("resourceclaim {} has changed since its devices were chosen", self.claim.key));
        }

        reserved_for.push(user(pod, uid));
        Ok(status(json!({"allocation": allocation, "reservedFor": reserved_for})).filter(|_| !is_reserved(latest, uid)))
    }
}
