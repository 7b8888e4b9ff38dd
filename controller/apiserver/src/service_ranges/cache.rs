//! In-memory cache of ServiceCIDR objects, from which cluster IPs are allocated.

use crate::service_cidr::ServiceCidr;
use crate::storage::follow::{Followed, Index};
use crate::storage::keys;
use crate::storage::objects::Objects;
use serde_json::Value;
use skiff_api::meta;
use skiff_api::status::Status;
use std::collections::BTreeMap;

pub(super) const GROUP: &str = "networking.k8s.io";

/// The ServiceCIDR of the server's own range.
pub(super) const OWN: &str = "kubernetes";

pub(super) const READY: &str = "Ready";

/// The ranges of a ServiceCIDR; one that cannot be read gives no address.
pub(super) fn ranges(object: &Value) -> Vec<ServiceCidr> {
    let texts = meta::list_at(object, &["spec", "cidrs"]).iter().filter_map(Value::as_str);
    texts.filter_map(|text| text.parse().ok()).collect()
}

pub(super) fn is_ready(object: &Value) -> bool {
    let conditions = meta::list_at(object, &["status", "conditions"]);
    conditions
        .iter()
        .any(|condition| meta::str_at(condition, &["type"]) == READY && meta::str_at(condition, &["status"]) == "True")
}

/// By name: the ranges, and whether addresses are given out of them.
#[derive(Default)]
pub(super) struct Table(BTreeMap<String, (Vec<ServiceCidr>, bool)>);

impl Index for Table {
    fn take(&mut self, name: &str, object: Option<&[u8]>) {
        let object: Option<Value> = object.and_then(|bytes| serde_json::from_slice(bytes).ok());
        let Some(object) = object else { return drop(self.0.remove(name)) };
        // The server's own needs nobody's leave.
        let gives = !meta::is_being_deleted(&object) && (name == OWN || is_ready(&object));
        self.0.insert(name.into(), (ranges(&object), gives));
    }
}

/// Each range once.
pub(super) fn joined<'t>(
    own: &[ServiceCidr],
    further: impl Iterator<Item = &'t (Vec<ServiceCidr>, bool)>,
) -> Vec<ServiceCidr> {
    let mut all: Vec<ServiceCidr> = own.to_vec();
    for range in further.flat_map(|(ranges, _)| ranges) {
        if !all.contains(range) {
            all.push(*range);
        }
    }
    all
}

impl Table {
    pub(super) fn now(&self, own: &[ServiceCidr]) -> Vec<ServiceCidr> {
        let own = if self.0.get(OWN).is_none_or(|(_, gives)| *gives) { own } else { &[] };
        joined(own, self.0.values().filter(|(_, gives)| *gives))
    }

    pub(super) fn known(&self, own: &[ServiceCidr]) -> Vec<ServiceCidr> {
        joined(own, self.0.values())
    }
}

/// The ranges that this server knows; clones are the same ones.
#[derive(Clone, Default)]
pub struct ServiceRanges(pub(super) Followed<Table>);

impl ServiceRanges {
    /// Follows the store until it stops.
    pub async fn follow(self, store: Objects) {
        self.0.follow(store, keys::prefix_of(GROUP, "servicecidrs")).await;
    }

    /// Those that addresses are given out of now; `own` is the server's.
    pub fn now(&self, own: &[ServiceCidr]) -> Vec<ServiceCidr> {
        self.0.with(|table| table.now(own))
    }

    /// The same, with every change that was acknowledged before the call, on whichever server.
    pub async fn fresh(&self, own: &[ServiceCidr], store: &Objects) -> Result<Vec<ServiceCidr>, Status> {
        self.0.reach(store).await?;
        Ok(self.now(own))
    }

    /// Those that Services may have addresses of: also ranges that end, or are not ready yet.
    pub fn known(&self, own: &[ServiceCidr]) -> Vec<ServiceCidr> {
        self.0.with(|table| table.known(own))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn who_gives_addresses() {
        let own: ServiceCidr = "10.43.0.0/16".parse().unwrap();
        let check = |objects: &[(&str, Value)], expect: &[&str]| {
            let mut table = Table::default();
            for (name, object) in objects {
                table.take(name, Some(object.to_string().as_bytes()));
            }
            let found: Vec<String> = table.now(&[own]).iter().map(ToString::to_string).collect();
            assert_eq!(found, expect, "{objects:?}");
            assert!(expect.iter().all(|range| table.known(&[own]).contains(&range.parse().unwrap())), "{objects:?}");
            assert_eq!(table.known(&[own]).len(), 1 + 2 * objects.iter().filter(|(name, _)| *name != OWN).count());
        };
        let range = |cidrs: &[&str], ready: &str, metadata: Value| json!({"metadata": metadata, "spec": {"cidrs": cidrs}, "status": {"conditions": [{"type": "Ready", "status": ready}]}});
        let (yes, ends) = (json!({}), json!({"deletionTimestamp": "2026-01-02T03:04:05Z"}));
        check(&[], &["10.43.0.0/16"]);
        check(&[("kubernetes", range(&["10.43.0.0/16"], "False", yes.clone()))], &["10.43.0.0/16"]);
        check(&[("kubernetes", range(&["10.43.0.0/16"], "True", ends.clone()))], &[]);
        let more =
            |ready: &str, metadata: &Value| ("more", range(&["10.9.0.0/24", "fd00::/64"], ready, metadata.clone()));
        check(&[more("True", &yes)], &["10.43.0.0/16", "10.9.0.0/24", "fd00::/64"]);
        check(&[more("False", &yes)], &["10.43.0.0/16"]);
        check(&[more("True", &ends)], &["10.43.0.0/16"]);
    }
}
