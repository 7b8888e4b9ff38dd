//! Builds OpenAPI v3 documents from the kinds, and caches their hashes.

pub mod paths;

use crate::components::aggregate::hash;
use parking_lot::Mutex;
use skiff_api::Kind;
use skiff_api::openapi::{self, Dialect};
use skiff_api::registry::Registry;
use skiff_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The group and version of each document, and the kinds in it, by its path below `/openapi/v3/`, such as `api/v1` or
/// `apis/apps/v1`.
pub fn documents(kinds: &Registry) -> BTreeMap<String, (String, Vec<Arc<Kind>>)> {
    let mut by_path: BTreeMap<String, (String, Vec<Arc<Kind>>)> = BTreeMap::new();
    for kind in kinds.served() {
        let path = match kind.group.as_str() {
            "" => format!("api/{}", kind.version),
            group => format!("apis/{group}/{}", kind.version),
        };
        by_path.entry(path).or_insert_with(|| (kind.api_version(), Vec::new())).1.push(kind.clone());
    }
    by_path
}

pub fn build_document(kinds: &Registry, version: &str, dialect: Dialect) -> Value {
    let mut document = openapi::document(version, kinds, dialect);
    document["paths"] = paths::of(kinds, version);
    document
}

/// The hash of each document, by path. A hash is only recomputed when the kinds in its document change.
#[derive(Default)]
pub struct OpenApiHashes(Mutex<BTreeMap<String, CachedHash>>);

/// A hash and the kinds that it covers.
struct CachedHash {
    kinds: Vec<Arc<Kind>>,
    hash: String,
}

impl OpenApiHashes {
    /// The hashes of all documents, or only of the one at `only_path`. They are computed on demand.
    pub fn of(&self, kinds: &Registry, only_path: Option<&str>) -> BTreeMap<String, String> {
        let mut cache = self.0.lock();
        let mut by_path = documents(kinds);
        cache.retain(|path, _| by_path.contains_key(path));
        by_path.retain(|path, _| only_path.is_none_or(|only_path| only_path == path));

        let is_same = |left: &[Arc<Kind>], right: &[Arc<Kind>]| {
            left.len() == right.len() && left.iter().zip(right).all(|(left, right)| Arc::ptr_eq(left, right))
        };
        let hash_document = |(path, (version, served_kinds)): (String, (String, Vec<Arc<Kind>>))| {
            if let Some(cached) = cache.get(&path).filter(|cached| is_same(&cached.kinds, &served_kinds)) {
                return (path, cached.hash.clone());
            }
            let hash = hash(build_document(kinds, &version, Dialect::V3).to_string().as_bytes());
            cache.insert(path.clone(), CachedHash { kinds: served_kinds, hash: hash.clone() });
            (path, hash)
        };
        by_path.into_iter().map(hash_document).collect()
    }
}
