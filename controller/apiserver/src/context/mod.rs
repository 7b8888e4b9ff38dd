//! The context that every part of the API server needs: configuration, store, served kinds and clock.

pub mod node_leases;
pub mod tasks;

use crate::config::Config;
use crate::storage::encode::Stored;
use crate::storage::keys;
use crate::storage::objects::ObjectStore;
use crate::storage::read::Consistency;
use skiff_api::Kind;
use skiff_api::registry::Registry;
use skiff_api::status::Status;
use skiff_store::RangeResponse;
use std::sync::Arc;

pub struct Context {
    pub config: Config,
    pub store: ObjectStore,
}

impl Context {
    /// The current time, from the configured clock.
    pub fn now(&self) -> jiff::Timestamp {
        self.config.outside.now()
    }

    /// The kinds currently served. A request takes one snapshot.
    pub fn kinds(&self) -> Arc<Registry> {
        self.store.kinds().now()
    }

    /// The object at a key, if any.
    pub async fn read_key(&self, key: &str, consistency: Consistency) -> Result<Option<Stored>, Status> {
        self.store.read_key(key, consistency).await
    }

    pub async fn read(
        &self,
        kind: &Kind,
        namespace: &str,
        name: &str,
        consistency: Consistency,
    ) -> Result<Option<Stored>, Status> {
        self.read_key(&keys::object(kind, namespace, name), consistency).await
    }

    /// As [`Context::read`], where absence is an error.
    pub async fn must_read(
        &self,
        kind: &Kind,
        namespace: &str,
        name: &str,
        consistency: Consistency,
    ) -> Result<Stored, Status> {
        let stored = self.read(kind, namespace, name, consistency).await?;
        stored.ok_or_else(|| Status::not_found(&kind.group, &kind.plural, name))
    }

    /// All keys under a prefix, at this member's latest revision.
    pub async fn scan(&self, prefix: &str) -> Result<RangeResponse, Status> {
        self.store.scan(prefix).await
    }
}
