//! The webhooks of all configurations of the store, kept in memory: a write that none is for costs no reading.

use crate::storage::follow::{Followed, Index};
use crate::storage::keys;
use crate::storage::objects::Objects;
use serde_json::Value;
use skiff_api::admission::webhook::Webhook;
use skiff_api::status::Status;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Webhooks in the order in which they are asked: by the name of their configuration, then as they stand in it.
pub type Ordered = Arc<[Arc<Webhook>]>;

#[derive(Default)]
struct Table {
    mutating: Configurations,
    validating: Configurations,
}

#[derive(Default)]
struct Configurations {
    by_name: BTreeMap<String, Vec<Arc<Webhook>>>,
    ordered: Ordered,
}

impl Index for Table {
    fn take(&mut self, key: &str, object: Option<&[u8]>) {
        let (configurations, name) = match key.split_once('/') {
            Some(("mutatingwebhookconfigurations", name)) => (&mut self.mutating, name),
            Some(("validatingwebhookconfigurations", name)) => (&mut self.validating, name),
            _ => return,
        };
        match object.map(serde_json::from_slice::<Value>) {
            None => drop(configurations.by_name.remove(name)),
            Some(Ok(configuration)) => {
                let webhooks = Webhook::all(&configuration).into_iter().map(Arc::new).collect();
                configurations.by_name.insert(name.to_string(), webhooks);
            }
            Some(Err(error)) => {
                tracing::error!("reading the webhook configuration {name}: {error}; it stays as it was")
            }
        }
        configurations.ordered = configurations.by_name.values().flatten().cloned().collect();
    }
}

/// What is configured; clones are the same one.
#[derive(Clone, Default)]
pub struct Webhooks(Followed<Table>);

impl Webhooks {
    pub fn is_synced(&self) -> bool {
        self.0.is_synced()
    }

    /// Follows the store until it stops.
    pub async fn follow(self, store: Objects) {
        self.0.follow(store, format!("{}admissionregistration.k8s.io/", keys::ROOT)).await;
    }

    /// Returns once every configuration counts that this member of the store knows of.
    pub async fn reach_local(&self, store: &Objects) -> Result<(), Status> {
        self.0.reach_local(store).await
    }

    pub async fn mutating(&self, store: &Objects) -> Result<Ordered, Status> {
        self.loaded(store).await?;
        Ok(self.0.with(|table| table.mutating.ordered.clone()))
    }

    pub async fn validating(&self, store: &Objects) -> Result<Ordered, Status> {
        self.loaded(store).await?;
        Ok(self.0.with(|table| table.validating.ordered.clone()))
    }

    /// A server that has just started asks nobody's leave before it knows whom to ask.
    async fn loaded(&self, store: &Objects) -> Result<(), Status> {
        match self.0.with_revision(|_, revision| revision) {
            0 => self.0.reach_local(store).await,
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn webhooks_are_asked_by_the_names_of_their_configurations() {
        let mut table = Table::default();
        let mut put = |key: &str, names: Option<&[&str]>| {
            let webhooks = names.map(|names| names.iter().map(|name| json!({"name": name})).collect::<Vec<_>>());
            let object = webhooks.map(|webhooks| json!({"webhooks": webhooks}).to_string());
            table.take(key, object.as_deref().map(str::as_bytes));
            let names = |all: &Ordered| all.iter().map(|w| w.name.clone()).collect::<Vec<_>>().join(" ");
            (names(&table.mutating.ordered), names(&table.validating.ordered))
        };
        put("mutatingwebhookconfigurations/b", Some(&["b2", "b1"]));
        put("validatingwebhookconfigurations/v", Some(&["v"]));
        assert_eq!(put("mutatingwebhookconfigurations/a", Some(&["a"])), ("a b2 b1".into(), "v".into()));
        put("validatingadmissionpolicies/p", Some(&["p"]));
        assert_eq!(put("mutatingwebhookconfigurations/b", None), ("a".into(), "v".into()));
    }
}
