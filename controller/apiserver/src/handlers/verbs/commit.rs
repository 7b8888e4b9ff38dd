//! Commits an API write to the store as one compare-and-swap transaction.

use super::allocation::AllocationChanges;
use crate::handlers::state::State;
use crate::storage::encode::Stored;
use crate::storage::errors::store_status;
use crate::storage::keys;
use crate::storage::objects::Error;
use crate::storage::objects::Put;
use crate::storage::read::Consistency;
use bytes::Bytes;
use skiff_api::status::Status;
use skiff_store::{Compare, Op, Revision, Term, Txn};

/// A pod stops only after it has left its EndpointSlices, and an agent reports that it is gone only after its earlier
/// status reports were stored.
const NEEDED_TO_DELETE_PODS: [(&str, &str); 3] = [("", "pods"), ("", "nodes"), ("discovery.k8s.io", "endpointslices")];
/// How much an object may grow while the store is full: enough for a timestamp, finalizers and conditions.
const DELETION_GROWTH_BYTES_MAX: usize = 4096;

/// The result of a commit.
#[derive(Debug)]
pub enum Committed {
    Done(Stored),
    /// A concurrent write won; read again and retry.
    Raced,
}

/// A write of one key and its related changes.
#[derive(Debug, Default)]
pub struct Write {
    pub key: String,
    /// The revision at which the object was read; 0 when it must not exist.
    pub expected: Revision,
    /// The value to store. `None` deletes the key.
    pub value: Option<Bytes>,
    /// IPs and ports that this write allocates or releases.
    pub claims: AllocationChanges,
    /// Additional conditions, such as the existence of the object's namespace.
    pub guards: Vec<Compare>,
    /// Objects updated in the same transaction: the quotas that count this one.
    pub also: Vec<Put>,
    pub fence: Option<Term>,
}

pub async fn commit(state: &State, write: Write) -> Result<Committed, Status> {
    let mut compare = vec![Compare::mod_revision(write.key.clone().into_bytes(), write.expected)];
    compare.extend(write.guards);
    let mut success = Vec::with_capacity(1 + write.claims.take.len() + write.claims.release.len());
    match &write.value {
        Some(value) => success.push(Op::put(write.key.clone().into_bytes(), value.clone())),
        None => success.push(Op::delete(write.key.clone().into_bytes())),
    }
    for (key, value) in &write.claims.take {
        compare.push(Compare::mod_revision(key.clone().into_bytes(), 0));
        success.push(Op::put(key.clone().into_bytes(), value.clone()));
    }
    for put in &write.also {
        compare.push(Compare::mod_revision(put.key.clone().into_bytes(), put.expected));
        success.push(Op::put(put.key.clone().into_bytes(), put.value.clone()));
    }
    success.extend(write.claims.release.iter().map(|key| Op::delete(key.clone().into_bytes())));

    let txn = Txn { compare, success, failure: Vec::new(), fence: write.fence };
    let response = match state.store.txn(txn.clone()).await {
        Err(Error::Store(skiff_store::Error::NoSpace))
            if is_deletion(state, &write.key, write.value.as_ref()).await? =>
        {
            state.store.for_deletion().txn(txn).await
        }
        response => response,
    };

    let response = response.map_err(store_status)?;
    if !response.succeeded {
        return Ok(Committed::Raced);
    }
    Ok(Committed::Done(Stored { bytes: write.value.unwrap_or_default(), revision: response.revision }))
}

/// Whether a deletion may depend on this write: it removes an object, marks one for deletion, updates a terminating one
/// (as the removal of a finalizer does), or updates one of [`NEEDED_TO_DELETE_PODS`].
async fn is_deletion(state: &State, key: &str, value: Option<&Bytes>) -> Result<bool, Status> {
    let Some(value) = value else { return Ok(true) };
    let is_needed =
        NEEDED_TO_DELETE_PODS.iter().any(|(group, plural)| key.starts_with(&keys::prefix_of(group, plural)));
    if !is_needed && !skiff_types::meta::is_being_deleted(&Stored { bytes: value.clone(), revision: 0 }.decode()) {
        return Ok(false);
    }
    let stored = state.read_key(key, Consistency::Linearizable).await?;
    Ok(stored.is_some_and(|stored| value.len() <= stored.bytes.len() + DELETION_GROWTH_BYTES_MAX))
}
