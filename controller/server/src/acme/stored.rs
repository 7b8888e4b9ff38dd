//! Failed orders in the store, one key for each Secret, so that a new leader continues their backoff.

use super::rate_limit::Wait;
use anyhow::Context as _;
use skiff_manager::LeaderContext;
use skiff_store::{KeyRange, Op, RangeRequest, Txn};
use skiff_view::Key;
use std::collections::BTreeMap;

/// Followed by `NAMESPACE/NAME`. It is outside the API's keys, so older servers ignore it.
const KEYS: &str = "/skiff/acme/failures/";

pub async fn read(leading: &LeaderContext) -> anyhow::Result<BTreeMap<Key, Wait>> {
    let request = RangeRequest { range: KeyRange::prefix(KEYS), ..Default::default() };
    let found = leading.api.store().range(request).await.context("reading the failed ACME orders")?;

    let decoded = found.kvs.iter().filter_map(|record| {
        let (namespace, name) = str::from_utf8(&record.key).ok()?.strip_prefix(KEYS)?.split_once('/')?;
        Some((Key::new(namespace, name), skiff_json::from_slice(&record.value).ok()?))
    });
    Ok(decoded.collect())
}

/// Stores or deletes a failure, unless the Raft term has ended.
pub async fn write(leading: &LeaderContext, key: &Key, wait: Option<&Wait>) -> anyhow::Result<()> {
    let key = format!("{KEYS}{}/{}", key.namespace, key.name);
    let operation = match wait {
        Some(wait) => Op::put(key, skiff_json::to_vec(wait)?),
        None => Op::delete(key),
    };

    let txn = Txn { fence: Some(leading.term), ..Txn::of(operation) };
    leading.api.store().txn(txn).await.map(drop).context("storing the state of an ACME order")
}
