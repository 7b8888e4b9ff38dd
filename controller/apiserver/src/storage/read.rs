//! Reads one object, or all objects under a prefix.

use super::encode::Stored;
use super::errors::store_status;
use super::keys;
use super::objects::ObjectStore;
use skiff_api::status::Status;
use skiff_store::{KeyRange, RangeRequest, RangeResponse};

/// The consistency of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// Reflects all acknowledged writes, on any member.
    Linearizable,
    /// This member's state, which may lag slightly.
    Local,
}

impl ObjectStore {
    /// The object at a key, if any.
    pub async fn read_key(&self, key: &str, consistency: Consistency) -> Result<Option<Stored>, Status> {
        let request = RangeRequest {
            range: KeyRange::key(key.as_bytes().to_vec()),
            serializable: consistency == Consistency::Local,
            ..Default::default()
        };
        let response = self.range(request).await.map_err(store_status)?;
        Ok(response.kvs.first().map(Stored::of))
    }

    /// All keys under a prefix, at this member's latest revision.
    pub async fn scan(&self, prefix: &str) -> Result<RangeResponse, Status> {
        let request = RangeRequest { range: keys::range(prefix), serializable: true, ..Default::default() };
        self.range(request).await.map_err(store_status)
    }
}
