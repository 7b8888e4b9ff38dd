//! The context that every part of the API server needs: configuration, store, served kinds and clock.

use crate::config::Config;
use crate::storage::encode::Stored;
use crate::storage::keys;
use crate::storage::objects::Objects;
use crate::storage::read::Fresh;
use skiff_api::Kind;
use skiff_api::kinds::Registry;
use skiff_api::status::Status;
use skiff_store::RangeResponse;
use std::sync::Arc;

pub struct Context {
    pub config: Config,
    pub store: Objects,
}

impl Context {
    /// The current time, from the configured clock.
    pub fn now(&self) -> jiff::Timestamp {
        self.config.outside.now()
    }

    /// The kinds that are served at this moment. A request takes them once.
    pub fn kinds(&self) -> Arc<Registry> {
        self.store.kinds().now()
    }

    /// The object at a key; None when there is none.
    pub async fn read_key(&self, key: &str, fresh: Fresh) -> Result<Option<Stored>, Status> {
        self.store.read_key(key, fresh).await
    }

    pub async fn read(&self, kind: &Kind, namespace: &str, name: &str, fresh: Fresh) -> Result<Option<Stored>, Status> {
        self.read_key(&keys::object(kind, namespace, name), fresh).await
    }

    /// As [`Context::read`], where absence is an error.
    pub async fn must_read(&self, kind: &Kind, namespace: &str, name: &str, fresh: Fresh) -> Result<Stored, Status> {
        let found = self.read(kind, namespace, name, fresh).await?;
        found.ok_or_else(|| Status::not_found(&kind.group, &kind.plural, name))
    }

    /// Everything below a prefix, at this member's latest.
    pub async fn scan(&self, prefix: &str) -> Result<RangeResponse, Status> {
        self.store.scan(prefix).await
    }
}
