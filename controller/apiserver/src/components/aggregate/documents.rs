//! Cache of the discovery and OpenAPI documents of aggregated API groups.

use parking_lot::RwLock;
use sha2::{Digest, Sha512};
use skiff_api::aggregation::ApiService;
use skiff_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The documents of one group version.
#[derive(Debug, Default)]
pub struct GroupDocuments {
    /// The resources, in the aggregated discovery format.
    pub resources: Vec<Value>,
    /// The path of the OpenAPI v3 document, the same on both servers.
    pub openapi: Option<String>,
    /// The group's `paths` and `definitions` from the OpenAPI v2 document, or null.
    pub openapi_v2: Value,
    /// Hash of `openapi_v2`.
    pub tag: String,
}

/// An aggregated group version. It has no document if its server did not respond.
#[derive(Clone, Debug)]
pub struct AggregatedGroup {
    pub service: Arc<ApiService>,
    pub document: Option<Arc<GroupDocuments>>,
}

/// Documents by APIService name. `None` if the server did not respond.
pub type DocumentMap = BTreeMap<String, Option<Arc<GroupDocuments>>>;

#[derive(Clone, Debug, Default)]
pub struct Documents(Arc<RwLock<DocumentMap>>);

impl Documents {
    /// Replaces the cache's content.
    pub fn replace(&self, fresh: DocumentMap) {
        *self.0.write() = fresh;
    }

    /// The cached result for a server, or `None` if it has not been queried yet.
    pub fn get(&self, service: &ApiService) -> Option<Option<Arc<GroupDocuments>>> {
        self.0.read().get(&service.name).cloned()
    }

    /// Stores a result unless one is already cached, and returns the cached one.
    pub fn get_or_insert(
        &self,
        service: &ApiService,
        document: Option<Arc<GroupDocuments>>,
    ) -> Option<Arc<GroupDocuments>> {
        let mut cache = self.0.write();
        cache.entry(service.name.clone()).or_insert(document).clone()
    }
}

/// A hash in the format of ETags.
pub fn hash(text: &[u8]) -> String {
    hex::encode(Sha512::digest(text)).to_ascii_uppercase()
}
