//! In-memory cache of admission webhook configurations, so that writes need no store reads for them.

use crate::storage::keys;
use crate::storage::objects::ObjectStore;
use crate::storage::watch_cache::{Index, WatchCache};
use skiff_api::admission::webhook::Webhook;
use skiff_api::status::Status;
use skiff_daemon::tasks::TaskResult;
use skiff_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Webhooks in call order: by configuration name, then by position in the configuration.
pub type OrderedWebhooks = Arc<[Arc<Webhook>]>;

#[derive(Default)]
struct Table {
    mutating: Configurations,
    validating: Configurations,
}

#[derive(Default)]
struct Configurations {
    by_name: BTreeMap<String, Vec<Arc<Webhook>>>,
    ordered: OrderedWebhooks,
}

impl Index for Table {
    fn apply(&mut self, key: &str, object: Option<&[u8]>) {
        let (configurations, name) = match key.split_once('/') {
            Some(("mutatingwebhookconfigurations", name)) => (&mut self.mutating, name),
            Some(("validatingwebhookconfigurations", name)) => (&mut self.validating, name),
            _ => return,
        };
        match object.map(skiff_json::from_slice::<Value>) {
            None => {
                configurations.by_name.remove(name);
            }
            Some(Ok(configuration)) => {
                let webhooks = Webhook::all(&configuration).into_iter().map(Arc::new).collect();
                configurations.by_name.insert(name.to_string(), webhooks);
            }
            Some(Err(error)) => {
                tracing::error!("failed to parse webhook configuration {name}: {error}; keeping the previous version")
            }
        }
        configurations.ordered = configurations.by_name.values().flatten().cloned().collect();
    }
}

/// The webhook configuration cache. Clones share the same state.
#[derive(Clone, Default)]
pub struct Webhooks(WatchCache<Table>);

impl Webhooks {
    pub fn is_synced(&self) -> bool {
        self.0.is_synced()
    }

    /// Watches the store until it stops.
    pub async fn follow(self, store: ObjectStore) -> TaskResult {
        self.0.follow(store, format!("{}admissionregistration.k8s.io/", keys::ROOT)).await
    }

    /// Waits until the cache has caught up with this store member.
    pub async fn reach_local(&self, store: &ObjectStore) -> Result<(), Status> {
        self.0.catch_up_local(store).await
    }

    pub async fn mutating(&self, store: &ObjectStore) -> Result<OrderedWebhooks, Status> {
        self.wait_for_sync(store).await?;
        Ok(self.0.with(|table| table.mutating.ordered.clone()))
    }

    pub async fn validating(&self, store: &ObjectStore) -> Result<OrderedWebhooks, Status> {
        self.wait_for_sync(store).await?;
        Ok(self.0.with(|table| table.validating.ordered.clone()))
    }

    /// Waits for the initial sync, so that no write bypasses webhooks after startup.
    async fn wait_for_sync(&self, store: &ObjectStore) -> Result<(), Status> {
        match self.0.with_revision(|_, revision| revision) {
            0 => self.0.catch_up_local(store).await,
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn webhooks_are_ordered_by_configuration_name() {
        let mut table = Table::default();
        let mut put = |key: &str, names: Option<&[&str]>| {
            let webhooks = names.map(|names| names.iter().map(|name| json!({"name": name})).collect::<Vec<_>>());
            let object = webhooks.map(|webhooks| json!({"webhooks": webhooks}).to_string());
            table.apply(key, object.as_deref().map(str::as_bytes));
            let names = |ordered: &OrderedWebhooks| {
                ordered.iter().map(|webhook| webhook.name.clone()).collect::<Vec<_>>().join(" ")
            };
            (names(&table.mutating.ordered), names(&table.validating.ordered))
        };

        put("mutatingwebhookconfigurations/b", Some(&["b2", "b1"]));
        put("validatingwebhookconfigurations/v", Some(&["v"]));
        assert_eq!(put("mutatingwebhookconfigurations/a", Some(&["a"])), ("a b2 b1".into(), "v".into()));

        put("validatingadmissionpolicies/p", Some(&["p"]));
        assert_eq!(put("mutatingwebhookconfigurations/b", None), ("a".into(), "v".into()));
    }
}
