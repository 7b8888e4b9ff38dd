//! The image catalog: maps image names to manifests, with one key per name in the replicated store.
//!
//! The keys are outside the Kubernetes objects, because no API kind represents images.

use prost::Message as _;
use skiff_fleet::NodeApiError;
use skiff_proto::fleet as pb;
use skiff_store::{KeyRange, Op, OpResponse, RangeRequest, Store, Txn};

/// The key prefix of all names.
pub const PREFIX: &str = "/skiff/images/";

/// The key prefix of the marks on names that exist only while their image is in use.
const RETAINED_PREFIX: &str = "/skiff/retained-images/";

fn key(name: &str) -> String {
    format!("{PREFIX}{name}")
}

fn retention_key(name: &str) -> String {
    format!("{RETAINED_PREFIX}{name}")
}

pub(super) fn unavailable(error: impl std::fmt::Display) -> NodeApiError {
    NodeApiError::Unavailable(format!("the image catalog is unavailable: {error}"))
}

/// Adds or updates names.
pub async fn put(store: &Store, records: &[pb::ImageRecord]) -> Result<(), NodeApiError> {
    // Use one transaction per name, because an archive may exceed the operation limit.
    for record in records {
        let put = Op::put(key(&record.reference), record.encode_to_vec());
        let unmark = Op::delete(retention_key(&record.reference));
        store.txn(Txn { success: vec![put, unmark], ..Default::default() }).await.map_err(unavailable)?;
    }
    Ok(())
}

/// Adds a marked name, unless the name exists.
pub async fn retain(store: &Store, record: &pb::ImageRecord) -> Result<(), NodeApiError> {
    if get(store, &record.reference).await?.is_some() {
        return Ok(());
    }

    let put = Op::put(key(&record.reference), record.encode_to_vec());
    let mark = Op::put(retention_key(&record.reference), record.reference.clone());
    store.txn(Txn { success: vec![put, mark], ..Default::default() }).await.map_err(unavailable)?;
    Ok(())
}

/// The marked names.
pub async fn retained(store: &Store) -> Result<Vec<String>, NodeApiError> {
    let request = RangeRequest { range: KeyRange::prefix(RETAINED_PREFIX), ..Default::default() };
    let marks = store.range(request).await.map_err(unavailable)?;
    Ok(marks.kvs.iter().map(|mark| String::from_utf8_lossy(&mark.value).into_owned()).collect())
}

pub async fn get(store: &Store, name: &str) -> Result<Option<pb::ImageRecord>, NodeApiError> {
    Ok(list_prefix(store, name).await?.into_iter().find(|record| record.reference == name))
}

/// Lists the names with this prefix, in order.
async fn list_prefix(store: &Store, prefix: &str) -> Result<Vec<pb::ImageRecord>, NodeApiError> {
    let request = RangeRequest { range: KeyRange::prefix(key(prefix)), ..Default::default() };
    let found = store.range(request).await.map_err(unavailable)?;
    Ok(found.kvs.iter().filter_map(|kv| pb::ImageRecord::decode(kv.value.clone()).ok()).collect())
}

/// Every name, in order.
pub async fn all(store: &Store) -> Result<Vec<pb::ImageRecord>, NodeApiError> {
    list_prefix(store, "").await
}

/// Lists the names of one repository (`skiff.local/shop/web`): tags first, then digests.
pub async fn of(store: &Store, family: &str) -> Result<Vec<pb::ImageRecord>, NodeApiError> {
    let mut found = list_prefix(store, &format!("{family}:")).await?;
    found.extend(list_prefix(store, &format!("{family}@")).await?);
    Ok(found)
}

/// Removes a name and returns its previous record.
pub async fn remove(store: &Store, name: &str) -> Result<Option<pb::ImageRecord>, NodeApiError> {
    let txn = Txn { success: vec![Op::delete(key(name)), Op::delete(retention_key(name))], ..Default::default() };
    let response = store.txn(txn).await.map_err(unavailable)?;
    let Some(OpResponse::Delete { prev, .. }) = response.responses.into_iter().next() else { return Ok(None) };
    if !prev.is_empty() {
        tracing::info!(image = name, "removed an image from the catalog");
    }
    Ok(prev.first().and_then(|kv| pb::ImageRecord::decode(kv.value.clone()).ok()))
}
