//! In-memory cache of ServiceCIDR objects, from which cluster IPs are allocated.

use crate::config::service_cidr::ServiceCidr;
use crate::storage::keys;
use crate::storage::objects::ObjectStore;
use crate::storage::watch_cache::{Index, WatchCache};
use skiff_api::status::Status;
use skiff_daemon::tasks::TaskResult;
use skiff_json::Value;
use skiff_types::meta;
use std::collections::BTreeMap;

pub const GROUP: &str = "networking.k8s.io";

/// The name of the default ServiceCIDR.
pub const DEFAULT_NAME: &str = "kubernetes";

pub const READY: &str = "Ready";

/// The ranges of a ServiceCIDR. Invalid ones are skipped.
pub fn ranges(object: &Value) -> Vec<ServiceCidr> {
    let texts = meta::list_at(object, &["spec", "cidrs"]).iter().filter_map(Value::as_str);
    texts.filter_map(|text| text.parse().ok()).collect()
}

pub fn is_ready(object: &Value) -> bool {
    let conditions = meta::list_at(object, &["status", "conditions"]);
    conditions
        .iter()
        .any(|condition| meta::str_at(condition, &["type"]) == READY && meta::str_at(condition, &["status"]) == "True")
}

/// By name: the ranges, and whether they are open for allocation.
#[derive(Default)]
pub(super) struct Table(BTreeMap<String, (Vec<ServiceCidr>, bool)>);

impl Index for Table {
    fn apply(&mut self, name: &str, object: Option<&[u8]>) {
        let object: Option<Value> = object.and_then(|bytes| skiff_json::from_slice(bytes).ok());
        let Some(object) = object else { return drop(self.0.remove(name)) };
        // The default range does not need a Ready condition.
        let is_allocatable = !meta::is_being_deleted(&object) && (name == DEFAULT_NAME || is_ready(&object));
        self.0.insert(name.into(), (ranges(&object), is_allocatable));
    }
}

/// Merges ranges without duplicates.
pub(super) fn joined<'t>(
    configured: &[ServiceCidr],
    additional: impl Iterator<Item = &'t (Vec<ServiceCidr>, bool)>,
) -> Vec<ServiceCidr> {
    let mut ranges: Vec<ServiceCidr> = configured.to_vec();
    for range in additional.flat_map(|(ranges, _)| ranges) {
        if !ranges.contains(range) {
            ranges.push(*range);
        }
    }
    ranges
}

impl Table {
    pub(super) fn allocatable(&self, configured: &[ServiceCidr]) -> Vec<ServiceCidr> {
        let configured =
            if self.0.get(DEFAULT_NAME).is_none_or(|(_, is_allocatable)| *is_allocatable) { configured } else { &[] };
        joined(configured, self.0.values().filter(|(_, is_allocatable)| *is_allocatable))
    }

    pub(super) fn known(&self, configured: &[ServiceCidr]) -> Vec<ServiceCidr> {
        joined(configured, self.0.values())
    }
}

/// The ServiceCIDR cache. Clones share the same state.
#[derive(Clone, Default)]
pub struct ServiceRanges(pub(super) WatchCache<Table>);

impl ServiceRanges {
    /// Changes whenever the cache does.
    pub fn changes(&self) -> tokio::sync::watch::Receiver<skiff_store::Revision> {
        self.0.reached()
    }

    /// Watches the store until it stops.
    pub async fn follow(self, store: ObjectStore) -> TaskResult {
        self.0.follow(store, keys::prefix_of(GROUP, "servicecidrs")).await
    }

    /// The ranges that are open for allocation. `configured` are those of the server's configuration.
    pub fn allocatable(&self, configured: &[ServiceCidr]) -> Vec<ServiceCidr> {
        self.0.with(|table| table.allocatable(configured))
    }

    /// Like `allocatable`, but first catches up with all acknowledged writes.
    pub async fn fresh(&self, configured: &[ServiceCidr], store: &ObjectStore) -> Result<Vec<ServiceCidr>, Status> {
        self.0.catch_up(store).await?;
        Ok(self.allocatable(configured))
    }

    /// All ranges, including those that are terminating or not ready.
    pub fn known(&self, configured: &[ServiceCidr]) -> Vec<ServiceCidr> {
        self.0.with(|table| table.known(configured))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn only_ready_ranges_are_allocatable() {
        let default_range: ServiceCidr = "10.43.0.0/16".parse().unwrap();
        let check = |objects: &[(&str, Value)], expected: &[&str]| {
            let mut table = Table::default();
            for (name, object) in objects {
                table.apply(name, Some(object.to_string().as_bytes()));
            }

            let found: Vec<String> = table.allocatable(&[default_range]).iter().map(ToString::to_string).collect();
            assert_eq!(found, expected, "{objects:?}");
            assert!(
                expected.iter().all(|range| table.known(&[default_range]).contains(&range.parse().unwrap())),
                "{objects:?}"
            );
            assert_eq!(
                table.known(&[default_range]).len(),
                1 + 2 * objects.iter().filter(|(name, _)| *name != DEFAULT_NAME).count()
            );
        };

        let range = |cidrs: &[&str], ready: &str, metadata: Value| json!({"metadata": metadata, "spec": {"cidrs": cidrs}, "status": {"conditions": [{"type": "Ready", "status": ready}]}});
        let live = json!({});
        let terminating = json!({"deletionTimestamp": "2026-01-02T03:04:05Z"});

        check(&[], &["10.43.0.0/16"]);
        check(&[("kubernetes", range(&["10.43.0.0/16"], "False", live.clone()))], &["10.43.0.0/16"]);
        check(&[("kubernetes", range(&["10.43.0.0/16"], "True", terminating.clone()))], &[]);

        let extra_range =
            |ready: &str, metadata: &Value| ("more", range(&["10.9.0.0/24", "fd00::/64"], ready, metadata.clone()));
        check(&[extra_range("True", &live)], &["10.43.0.0/16", "10.9.0.0/24", "fd00::/64"]);
        check(&[extra_range("False", &live)], &["10.43.0.0/16"]);
        check(&[extra_range("True", &terminating)], &["10.43.0.0/16"]);
    }
}
