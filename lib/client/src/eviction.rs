//! Evicts a pod, and tells the reasons for a delay apart.

use crate::api::Api;
use crate::error::{Error, Result, Status};
use crate::kinds::Pod;
use skiff_json::json;
use skiff_types::keys::REPLACEMENT_PENDING;

#[derive(Debug, PartialEq)]
pub enum Eviction {
    Accepted,
    /// The pod no longer exists, or another one has its name.
    Gone,
    /// The pod stops once its replacement is ready.
    AwaitsReplacement {
        reason: String,
    },
    /// A PodDisruptionBudget or a guard forbids it for now.
    Blocked(Status),
}

impl Api {
    /// Requests the eviction of the pod with this UID.
    pub async fn evict(&self, namespace: &str, name: &str, uid: &str, is_dry_run: bool) -> Result<Eviction> {
        let eviction = json!({
            "apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"namespace": namespace, "name": name},
            "deleteOptions": {"preconditions": {"uid": uid}},
        });

        let evictions = self.namespaced::<Pod>(namespace).raw().subresource("eviction").dry_run(is_dry_run);
        match evictions.create_for(name, &eviction).await {
            Ok(_) => Ok(Eviction::Accepted),
            Err(Error::NotFound(_) | Error::Conflict(_)) => Ok(Eviction::Gone),
            Err(Error::TooManyRequests(status)) => Ok(match status.causes.first() {
                Some(cause) if cause.reason == REPLACEMENT_PENDING => {
                    Eviction::AwaitsReplacement { reason: cause.message.clone() }
                }
                _ => Eviction::Blocked(status),
            }),
            Err(error) => Err(error),
        }
    }
}
