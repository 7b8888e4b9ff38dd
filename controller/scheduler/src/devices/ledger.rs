//! Tracks which devices are allocated to which ResourceClaim.
//!
//! A decided allocation is assumed. It is written in one step, with a precondition on the claim's version, so it counts
//! exactly until the view shows another version. The write's result does not matter, because a write without a response
//! may still be applied.

use super::offers::Offers;
use skiff_json::Value;
use skiff_objects::devices::{DeviceId, allocated_devices};
use skiff_view::{Document, Key, Table, View};
use std::collections::HashMap;
use std::sync::Arc;

#[derive(Debug, Default)]
pub struct Devices {
    pub offers: Offers,
    pub classes: Table<Document>,
    pub claims: HashMap<Key, Claim>,
    /// The number of claims per device. Another writer may have allocated a device twice.
    claim_counts: HashMap<DeviceId, u32>,
}

#[derive(Debug)]
pub struct Claim {
    pub object: Arc<Document>,
    /// An assumed allocation and the pod that it is for.
    pub assumed: Option<(Key, Value)>,
}

impl Claim {
    /// Null if it is unallocated.
    pub fn allocation(&self) -> &Value {
        self.assumed.as_ref().map_or(&self.object.json["status"]["allocation"], |(_, allocation)| allocation)
    }
}

impl Devices {
    /// Resyncs from the entire view. Assumed allocations are retained.
    pub fn reset(&mut self, view: &View) {
        self.offers = Offers::default();
        self.classes = view.device_classes.clone();
        for (key, slice) in view.resource_slices.iter() {
            self.offers.set(&key.name, Some(slice));
        }

        let tracked: Vec<_> = self.claims.keys().cloned().collect();
        for key in tracked.iter().chain(view.resource_claims.iter().map(|(key, _)| key)) {
            self.sync_claim(view, key);
        }
    }

    /// Syncs one claim. Returns true if that frees an allocation.
    pub fn sync_claim(&mut self, view: &View, key: &Key) -> bool {
        let new = view.resource_claims.get(key).map(|object| Claim { object: object.clone(), assumed: None });
        let versions = [self.claims.get(key), new.as_ref()];
        let [old_version, new_version] =
            versions.map(|claim| claim.map(|claim| &claim.object.identity.resource_version));
        if old_version == new_version {
            return false;
        }

        let [old_allocation, new_allocation] = versions.map(|claim| claim.map_or(&Value::Null, Claim::allocation));
        let is_freed = !old_allocation.is_null() && old_allocation != new_allocation;
        self.set(key, new);
        is_freed
    }

    pub fn assumed(&mut self, key: &Key, pod: &Key, allocation: Value) {
        let object = self.claims.get(key).map(|claim| claim.object.clone());
        self.set(key, object.map(|object| Claim { object, assumed: Some((pod.clone(), allocation)) }));
    }

    pub fn is_taken(&self, device: &DeviceId) -> bool {
        self.claim_counts.contains_key(device)
    }

    fn set(&mut self, key: &Key, new: Option<Claim>) {
        let old = self.claims.remove(key);
        for device in old.iter().flat_map(|old| allocated_devices(old.allocation())) {
            if let Some(count @ 2..) = self.claim_counts.remove(&device) {
                self.claim_counts.insert(device, count - 1);
            }
        }
        if let Some(new) = new {
            for device in allocated_devices(new.allocation()) {
                *self.claim_counts.entry(device).or_default() += 1;
            }
            self.claims.insert(key.clone(), new);
        }
    }
}
