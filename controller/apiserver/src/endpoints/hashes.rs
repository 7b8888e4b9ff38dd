//! The documents of OpenAPI version 3, made of the kinds, and their hashes, which are kept.

use serde_json::Value;
use sha2::{Digest, Sha512};
use skiff_api::Kind;
use skiff_api::kinds::Registry;
use skiff_api::openapi::openapi_v3;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// The group and version of each document, and the kinds in it, by its path below `/openapi/v3/`, such as `api/v1` or `apis/apps/v1`.
pub fn documents(kinds: &Registry) -> BTreeMap<String, (String, Vec<Arc<Kind>>)> {
    let mut all: BTreeMap<String, (String, Vec<Arc<Kind>>)> = BTreeMap::new();
    for kind in kinds.served() {
        let path = match kind.group.as_str() {
            "" => format!("api/{}", kind.version),
            group => format!("apis/{group}/{}", kind.version),
        };
        all.entry(path).or_insert_with(|| (kind.api_version(), Vec::new())).1.push(kind.clone());
    }
    all
}

pub fn make(kinds: &Registry, version: &str) -> Value {
    let mut document = openapi_v3(version, kinds);
    document["paths"] = super::paths::of(kinds, version);
    document
}

/// As tags have it.
pub fn hash(text: &[u8]) -> String {
    hex::encode(Sha512::digest(text)).to_ascii_uppercase()
}

/// The hash of each document, by its path. A document is the same for as long as the kinds in it are: who defines one more kind has the others' hashes left as they are.
#[derive(Default)]
pub struct Hashes(Mutex<BTreeMap<String, Hashed>>);

/// What was hashed, and what came of it.
struct Hashed {
    of: Vec<Arc<Kind>>,
    hash: String,
}

impl Hashes {
    /// The hashes of all documents, or of the one at `only`. What was never asked for is not made.
    pub fn of(&self, kinds: &Registry, only: Option<&str>) -> BTreeMap<String, String> {
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut all = documents(kinds);
        kept.retain(|path, _| all.contains_key(path));
        all.retain(|path, _| only.is_none_or(|only| only == path));
        let is_same = |one: &[Arc<Kind>], other: &[Arc<Kind>]| {
            one.len() == other.len() && one.iter().zip(other).all(|(one, other)| Arc::ptr_eq(one, other))
        };
        let hashed = |(path, (version, of)): (String, (String, Vec<Arc<Kind>>))| {
            if let Some(known) = kept.get(&path).filter(|known| is_same(&known.of, &of)) {
                return (path, known.hash.clone());
            }
            let hash = hash(make(kinds, &version).to_string().as_bytes());
            kept.insert(path.clone(), Hashed { of, hash: hash.clone() });
            (path, hash)
        };
        all.into_iter().map(hashed).collect()
    }
}
