//! The receivers and the ledger in the store. Reads are local, so that they work without a quorum.
//!
//! The keys are outside the API's, so older servers ignore them.

use crate::ServerState;
use anyhow::Context as _;
use skiff_alerts::Ledger;
use skiff_apiserver::ObjectStore;
use skiff_routes::alerts::Receiver;
use skiff_store::{Compare, KeyRange, KeyValue, Op, RangeRequest, Revision, Txn};
use std::collections::BTreeMap;

const RECEIVERS: &str = "/skiff/alerts/receivers";
const LEDGER: &str = "/skiff/alerts/ledger";

/// By name.
pub type Receivers = BTreeMap<String, Receiver>;

/// A value with the revision of its last change, which is 0 if it does not exist.
#[derive(Default)]
pub struct Versioned<T> {
    pub value: T,
    pub revision: Revision,
}

async fn read_key(server: &ServerState, key: &'static str) -> anyhow::Result<Option<KeyValue>> {
    let request = RangeRequest { range: KeyRange::key(key), serializable: true, ..Default::default() };
    Ok(server.store.range(request).await.with_context(|| format!("reading {key}"))?.kvs.pop())
}

/// The revisions of the receivers and of the ledger.
pub async fn revisions(server: &ServerState) -> anyhow::Result<[Revision; 2]> {
    let revision = |found: Option<KeyValue>| found.map_or(0, |found| found.mod_revision);
    Ok([revision(read_key(server, RECEIVERS).await?), revision(read_key(server, LEDGER).await?)])
}

/// The receivers as they are stored, which is encrypted. Empty if there are none.
pub async fn encrypted_receivers(server: &ServerState) -> anyhow::Result<Versioned<Vec<u8>>> {
    let found = read_key(server, RECEIVERS).await?;
    Ok(found.map(|found| Versioned { value: found.value.into(), revision: found.mod_revision }).unwrap_or_default())
}

pub fn decrypt(server: &ServerState, encrypted: &[u8]) -> anyhow::Result<Receivers> {
    if encrypted.is_empty() {
        return Ok(Receivers::new());
    }

    let opened = server.key_manager.ring.open(RECEIVERS.as_bytes(), encrypted);
    let opened = opened.context("cannot decrypt the receivers of alerts; see `skiff secrets-encrypt status`")?;

    // The parser's error could quote a URL.
    let receivers = skiff_json::from_slice(opened.as_deref().unwrap_or(encrypted)).ok();
    receivers.context("the receivers of alerts are from a later release; upgrade this server")
}

pub async fn receivers(server: &ServerState) -> anyhow::Result<Versioned<Receivers>> {
    let Versioned { value, revision } = encrypted_receivers(server).await?;
    Ok(Versioned { value: decrypt(server, &value)?, revision })
}

/// Returns false if the receivers have changed since `revision`. The ledger goes with the last receiver.
pub async fn write_receivers(server: &ServerState, receivers: &Receivers, revision: Revision) -> anyhow::Result<bool> {
    let success = if receivers.is_empty() {
        vec![Op::delete(RECEIVERS), Op::delete(LEDGER)]
    } else {
        vec![Op::put(RECEIVERS, skiff_json::to_vec(receivers)?)]
    };
    let txn = Txn { compare: vec![Compare::mod_revision(RECEIVERS, revision)], success, ..Default::default() };

    // A prefix that the server itself lists would make every upgraded cluster rewrite its store. A rotation, also by an
    // older leader, re-encrypts all encrypted values whatever their prefix.
    let objects = ObjectStore::new(server.store.clone(), server.objects.sealing().clone().with_prefix(RECEIVERS));
    Ok(objects.txn(txn).await.context("storing the receivers")?.succeeded)
}

pub async fn ledger(server: &ServerState) -> anyhow::Result<Versioned<Ledger>> {
    let Some(found) = read_key(server, LEDGER).await? else { return Ok(Versioned::default()) };

    let value = skiff_json::from_slice(&found.value).unwrap_or_else(|error| {
        tracing::warn!("cannot read which alerts were sent, so open incidents will be sent again: {error}");
        Ledger::default()
    });
    Ok(Versioned { value, revision: found.mod_revision })
}

/// Writes nothing if the receivers or the ledger have changed since these [`revisions`].
pub async fn write_ledger(server: &ServerState, ledger: &Ledger, revisions: [Revision; 2]) -> anyhow::Result<()> {
    let compare =
        [RECEIVERS, LEDGER].into_iter().zip(revisions).map(|(key, revision)| Compare::mod_revision(key, revision));
    let txn = Txn { compare: compare.collect(), ..Txn::of(Op::put(LEDGER, skiff_json::to_vec(ledger)?)) };

    server.store.txn(txn).await.map(drop).context("storing which alerts were sent")
}
