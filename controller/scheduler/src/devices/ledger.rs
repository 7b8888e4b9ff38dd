//! Which claim has which devices.
//!
//! What is decided for a claim is a promise: it is written in one step, and only to the version of the claim for which it was decided. So it counts exactly until the
//! view shows another version, whatever is heard of the write: one that was not answered may still arrive.

use super::offers::Offers;
use serde_json::Value;
use skiff_api::devices::{DeviceId, held};
use skiff_view::{Document, Key, Table, View};
use std::collections::HashMap;
use std::sync::Arc;

#[derive(Debug, Default)]
pub struct Devices {
    pub offers: Offers,
    pub classes: Table<Document>,
    pub claims: HashMap<Key, Claim>,
    /// By how many claims: somebody else may have written the same into two.
    taken: HashMap<DeviceId, u32>,
}

#[derive(Debug)]
pub struct Claim {
    pub object: Arc<Document>,
    /// The pod for whose sake, and the allocation.
    pub promise: Option<(Key, Value)>,
}

impl Claim {
    /// Null where it has none.
    pub fn allocation(&self) -> &Value {
        self.promise.as_ref().map_or(&self.object.json["status"]["allocation"], |(_, allocation)| allocation)
    }
}

impl Devices {
    /// Takes in the whole view; promises stay.
    pub fn reset(&mut self, view: &View) {
        (self.offers, self.classes) = (Offers::default(), view.device_classes.clone());
        view.resource_slices.iter().for_each(|(key, slice)| self.offers.set(&key.name, Some(slice)));
        let known: Vec<_> = self.claims.keys().cloned().collect();
        for key in known.iter().chain(view.resource_claims.iter().map(|(key, _)| key)) {
            self.see_claim(view, key);
        }
    }

    /// True where it had an allocation that it has no longer.
    pub fn see_claim(&mut self, view: &View, key: &Key) -> bool {
        let new = view.resource_claims.get(key).map(|object| Claim { object: object.clone(), promise: None });
        let both = [self.claims.get(key), new.as_ref()];
        let [was, is] = both.map(|claim| claim.map(|claim| &claim.object.identity.resource_version));
        if was == is {
            return false;
        }
        let [had, has] = both.map(|claim| claim.map_or(&Value::Null, Claim::allocation));
        let is_freed = !had.is_null() && had != has;
        self.set(key, new);
        is_freed
    }

    pub fn promise(&mut self, key: &Key, pod: &Key, allocation: Value) {
        let object = self.claims.get(key).map(|claim| claim.object.clone());
        self.set(key, object.map(|object| Claim { object, promise: Some((pod.clone(), allocation)) }));
    }

    pub fn is_taken(&self, device: &DeviceId) -> bool {
        self.taken.contains_key(device)
    }

    fn set(&mut self, key: &Key, new: Option<Claim>) {
        for device in self.claims.remove(key).iter().flat_map(|old| held(old.allocation())) {
            if let Some(count @ 2..) = self.taken.remove(&device) {
                self.taken.insert(device, count - 1);
            }
        }
        if let Some(new) = new {
            held(new.allocation()).for_each(|device| *self.taken.entry(device).or_default() += 1);
            self.claims.insert(key.clone(), new);
        }
    }
}
