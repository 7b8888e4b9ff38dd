//! What a decision writes to a claim, as a function of what the claim is by then: pods that share one are bound at the same time.

use serde_json::{Value, json};
use skiff_api::devices::{PROTECTION, is_reserved, user, users};
use skiff_api::meta;
use skiff_view::Identity;
use std::sync::Arc;

/// What is to become of one claim of a pod.
#[derive(Clone, Debug, PartialEq)]
pub struct ClaimWrite {
    /// As it was decided for.
    pub claim: Arc<Identity>,
    /// With which it is reserved for the pod. None: the pod lets go of it.
    pub allocation: Option<Value>,
}

impl ClaimWrite {
    /// The subresource and a merge patch for the claim as it is `now`, which holds for that version alone. None where nothing is to be written.
    ///
    /// # Errors
    /// The claim is not what the pod's node was chosen for.
    pub fn patch(&self, now: &Value, pod: &str, uid: &str) -> Result<Option<(&'static str, Value)>, String> {
        let (version, has) = (meta::resource_version(now), &now["status"]["allocation"]);
        let status =
            |status: Value| Some(("status", json!({"metadata": {"resourceVersion": version}, "status": status})));
        let mut all: Vec<_> = users(now).iter().filter(|user| user["uid"] != uid).cloned().collect();
        let is_unchanged = version == self.claim.resource_version;
        let Some(allocation) = &self.allocation else {
            if is_reserved(now, uid) {
                return Ok(status(json!({"reservedFor": all})));
            }
            // A promise ends with its version, so any change will do; the controller undoes this one.
            let others: Vec<_> = meta::finalizers(now).into_iter().filter(|one| *one != PROTECTION).collect();
            return Ok(
                is_unchanged.then(|| ("", json!({"metadata": {"resourceVersion": version, "finalizers": others}})))
            );
        };
        let is_open = is_unchanged && has.is_null() && meta::finalizers(now).contains(&PROTECTION);
        if !is_open && has != allocation || meta::is_being_deleted(now) {
            return Err(format!("resourceclaim {} has changed since its devices were chosen", self.claim.key));
        }
        all.push(user(pod, uid));
        Ok(status(json!({"allocation": allocation, "reservedFor": all})).filter(|_| !is_reserved(now, uid)))
    }
}
