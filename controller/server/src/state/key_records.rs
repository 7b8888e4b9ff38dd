//! Store records by which servers coordinate their encryption-at-rest keys. They contain only key IDs, and keys in
//! transit that are encrypted for one-time use by one server (`skiff_identity::handover`).

use serde::{Deserialize, Serialize};
use skiff_identity::encryption::{EncryptionKeys, KeyId};
use skiff_identity::handover::KeyResponse;
use skiff_store::{Error, KeyRange, MemberId, RangeRequest, Revision, Store};
use std::collections::{BTreeMap, BTreeSet};

/// The key prefix of all records.
pub const PREFIX: &str = "/skiff/sealing/";
pub const PLAN: &str = "/skiff/sealing/plan";
const SERVERS: &str = "/skiff/sealing/servers/";
const GIVEN: &str = "/skiff/sealing/given/";

/// The cluster's desired key state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPlan {
    /// The key with which to encrypt writes.
    pub key: KeyId,
    /// Every server has it, so it may be used.
    pub in_use: bool,
    /// The prefixes under which everything is encrypted with it.
    pub rewritten: Vec<String>,
    /// Keys that every server must delete.
    pub forgotten: Vec<KeyId>,
}

impl KeyPlan {
    /// Whether everything under these prefixes is encrypted with the key.
    pub fn covers(&self, prefixes: &[String]) -> bool {
        prefixes.iter().all(|prefix| self.rewritten.contains(prefix))
    }
}

/// One server's report of its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerKeyRecord {
    pub keys: Vec<KeyId>,
    /// Its active key; `None` if it does not encrypt yet.
    pub seals_with: Option<KeyId>,
    /// The store prefixes that it encrypts.
    #[serde(default)]
    pub prefixes: Vec<String>,
    /// The public key with which it requests a missing key.
    pub asks: Option<Vec<u8>>,
}

impl ServerKeyRecord {
    pub fn of(keys: &EncryptionKeys, prefixes: &[String], asks: Option<Vec<u8>>) -> ServerKeyRecord {
        ServerKeyRecord { keys: keys.ids().collect(), seals_with: keys.current, prefixes: prefixes.to_vec(), asks }
    }
}

/// A snapshot of all records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyRecords {
    pub plan: Option<KeyPlan>,
    /// The plan's revision; 0 while there is none.
    pub plan_revision: Revision,
    pub servers: BTreeMap<MemberId, ServerKeyRecord>,
    /// Keys in transit, by recipient and key ID.
    pub given: BTreeMap<(MemberId, KeyId), KeyResponse>,
}

impl KeyRecords {
    /// Returns the prefixes that any server encrypts, including the caller's (`own_prefixes`), which may be unreported.
    pub fn prefixes(&self, own_prefixes: &[String]) -> Vec<String> {
        let prefixes = self.servers.values().flat_map(|record| &record.prefixes).chain(own_prefixes);
        prefixes.cloned().collect::<BTreeSet<_>>().into_iter().collect()
    }
}

pub fn server_key(member: MemberId) -> String {
    format!("{SERVERS}{member:x}")
}

pub fn given_key(member: MemberId, id: KeyId) -> String {
    format!("{GIVEN}{member:x}/{id}")
}

/// Reads the records from local state, which may be slightly stale.
pub async fn read(store: &Store) -> Result<KeyRecords, Error> {
    let request = RangeRequest { range: KeyRange::prefix(PREFIX), serializable: true, ..Default::default() };
    let response = store.range(request).await?;

    let mut records = KeyRecords::default();
    for kv in &response.kvs {
        let Ok(key) = std::str::from_utf8(&kv.key) else { continue };
        if key == PLAN {
            records.plan = parse(key, &kv.value);
            records.plan_revision = kv.mod_revision;
        } else if let Some(member) = key.strip_prefix(SERVERS) {
            let record = MemberId::from_str_radix(member, 16).ok().zip(parse(key, &kv.value));
            records.servers.extend(record);
        } else if let Some((member, id)) = key.strip_prefix(GIVEN).and_then(|rest| rest.split_once('/')) {
            let recipient_and_id = MemberId::from_str_radix(member, 16).ok().zip(id.parse().ok());
            records.given.extend(recipient_and_id.zip(parse(key, &kv.value)));
        }
    }

    Ok(records)
}

fn parse<T: serde::de::DeserializeOwned>(key: &str, value: &[u8]) -> Option<T> {
    skiff_json::from_slice(value)
        .inspect_err(|error| {
            tracing::error!("cannot parse {key} in the store; another version may have written it: {error}")
        })
        .ok()
}
