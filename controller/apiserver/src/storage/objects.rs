//! The API server's store wrapper, which implements encryption at rest.
//!
//! All reads and writes of values pass through it, so no caller can forget to decrypt. The key prefix decides whether a
//! value is encrypted on write, and the value's format decides whether it is decrypted on read. The set of encrypted
//! resources can therefore change, and existing plaintext stays readable.

use super::kinds::Kinds;
use crate::storage::keys;
use anyhow::Context as _;
use bytes::Bytes;
use skiff_api::kinds;
use skiff_identity::encryption::{DecryptError, Keyring};
use skiff_store::{
    Compare, Event, KeyRange, KeyValue, Op, OpResponse, RangeRequest, RangeResponse, Revision, Store, Txn, TxnResponse,
    WatchBatch, WatchRequest,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long a write waits for this server to get the keys of the current encryption plan.
const KEY_WAIT_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 10 });

/// The encrypted resources and their keyring. The default encrypts nothing.
#[derive(Clone, Debug, Default)]
pub struct EncryptionAtRest {
    pub keys: Keyring,
    /// The prefixes of the kinds' keys in the store.
    prefixes: Arc<[String]>,
    plan: Option<PlanGuard>,
}

/// Guards writes during key rotation. A write only commits if the stored plan is the one that this server's keys match,
/// so a value with an old key cannot land after re-encryption has finished.
#[derive(Clone, Debug)]
pub struct PlanGuard {
    /// The plan's key in the store.
    pub plan: &'static str,
    /// The plan revision that the keys match (0 if there is no plan). `None` while this server lacks a required key.
    pub follows: watch::Receiver<Option<Revision>>,
}

impl EncryptionAtRest {
    /// Encrypts the kinds that are named as `resource` or `resource.group`.
    ///
    /// # Errors
    /// A name is not a stored resource.
    pub fn new(keys: Keyring, resources: &[String]) -> anyhow::Result<EncryptionAtRest> {
        let prefix = |name: &String| {
            let (resource, group) = name.split_once('.').unwrap_or((name, ""));
            let kind = kinds::stored(group, resource).with_context(|| {
                format!("{name:?} is not a resource that can be encrypted; use names such as secrets, configmaps or leases.coordination.k8s.io")
            })?;
            Ok(keys::prefix(&kind))
        };
        let prefixes = resources.iter().map(prefix).collect::<anyhow::Result<_>>()?;
        Ok(EncryptionAtRest { keys, prefixes, plan: None })
    }

    /// Guards writes with an encryption plan.
    #[must_use]
    pub fn following(self, guard: PlanGuard) -> EncryptionAtRest {
        EncryptionAtRest { plan: Some(guard), ..self }
    }

    /// Also encrypts the values under another store prefix.
    pub fn with_prefix(self, prefix: &str) -> EncryptionAtRest {
        let prefixes = self.prefixes.iter().cloned().chain([prefix.to_owned()]).collect();
        EncryptionAtRest { prefixes, ..self }
    }

    /// The key prefixes whose values are encrypted.
    pub fn prefixes(&self) -> &[String] {
        &self.prefixes
    }

    fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
    }
}

/// Why a read or write failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Store(#[from] skiff_store::Error),
    #[error("{key} cannot be read: {reason}")]
    Sealed { key: String, reason: DecryptError },
    #[error("{key} cannot be written: {reason}")]
    NotSealed { key: String, reason: skiff_identity::Error },
    #[error(
        "{key} cannot be written: this server does not have the current encryption key; it must get the key from another server, or from a backup of server/sealing.keys (see `skiff secrets-encrypt status`)"
    )]
    NotReady { key: String },
}

/// Why a watch ended.
#[derive(Debug, thiserror::Error)]
pub enum WatchError {
    #[error(transparent)]
    Store(#[from] skiff_store::WatchError),
    #[error(transparent)]
    Sealed(Error),
}

/// The store, with transparent encryption of some kinds. Clones share the same state.
#[derive(Clone)]
pub struct ObjectStore {
    store: Store,
    encryption: EncryptionAtRest,
    kinds: Kinds,
    /// Its transactions are steps of a deletion, which a full store accepts.
    is_deleting: bool,
}

/// No encryption.
impl From<Store> for ObjectStore {
    fn from(store: Store) -> ObjectStore {
        ObjectStore::new(store, EncryptionAtRest::default())
    }
}

impl ObjectStore {
    pub fn new(store: Store, encryption: EncryptionAtRest) -> ObjectStore {
        ObjectStore { store, encryption, kinds: Kinds::default(), is_deleting: false }
    }

    /// A handle for the writes that a deletion needs (see [`Store::txn_for_deletion`]).
    pub fn for_deletion(&self) -> ObjectStore {
        ObjectStore { is_deleting: true, ..self.clone() }
    }

    async fn submit(&self, txn: Txn) -> Result<TxnResponse, skiff_store::Error> {
        if self.is_deleting { self.store.txn_for_deletion(txn).await } else { self.store.txn(txn).await }
    }

    /// The underlying store, for membership, leadership and revisions.
    pub fn store(&self) -> &Store {
        &self.store
    }

    pub fn sealing(&self) -> &EncryptionAtRest {
        &self.encryption
    }

    /// The registry of served kinds.
    pub fn kinds(&self) -> &Kinds {
        &self.kinds
    }

    pub fn revision(&self) -> Revision {
        self.store.revision()
    }

    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        let mut response = self.range_sealed(request).await?;
        decrypt_range(&self.encryption.keys, &mut response)?;
        Ok(response)
    }

    /// Like [`ObjectStore::range`], but without decryption; see [`ObjectStore::decrypt`].
    pub async fn range_sealed(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        Ok(self.store.range(request).await?)
    }

    /// Like [`ObjectStore::pairs`], but without decryption.
    pub fn pairs_sealed<'k>(
        &self,
        keys: impl IntoIterator<Item = &'k [u8]>,
        revision: Revision,
    ) -> Result<Vec<KeyValue>, Error> {
        Ok(self.store.pairs(keys, revision)?)
    }

    /// Whether this server has the current encryption key, and therefore all available keys.
    pub fn has_keys(&self) -> bool {
        self.encryption.plan.as_ref().is_none_or(|guard| guard.follows.borrow().is_some())
    }

    /// Decrypts a value that was read directly from the store.
    ///
    /// # Errors
    /// This server lacks its key, or the value is corrupt.
    pub fn decrypt(&self, kv: &KeyValue) -> Result<Bytes, Error> {
        Ok(open(&self.encryption.keys, kv)?.unwrap_or_else(|| kv.value.clone()))
    }

    /// Reads the given keys, in order, from this member at a revision.
    ///
    /// # Errors
    /// The revision is compacted or not reached yet, or a value cannot be decrypted.
    pub fn pairs<'k>(
        &self,
        keys: impl IntoIterator<Item = &'k [u8]>,
        revision: Revision,
    ) -> Result<Vec<KeyValue>, Error> {
        let mut pairs = self.pairs_sealed(keys, revision)?;
        decrypt_pairs(&self.encryption.keys, &mut pairs)?;
        Ok(pairs)
    }

    pub async fn txn(&self, txn: Txn) -> Result<TxnResponse, Error> {
        let encrypted_key = txn.success.iter().chain(&txn.failure).find_map(|op| match op {
            Op::Put(put) if self.encryption.covers(&put.key) => Some(display_key(&put.key)),
            _ => None,
        });
        let mut result = match (encrypted_key, &self.encryption.plan) {
            (Some(key), Some(guard)) => self.txn_by_plan(txn, key, guard.clone()).await?,
            (Some(_), None) => self.submit(self.encrypt_values(txn)?).await?,
            (None, _) => self.submit(txn).await?,
        };

        for response in &mut result.responses {
            if let OpResponse::Range(range) = response {
                decrypt_range(&self.encryption.keys, range)?;
            }
        }

        Ok(result)
    }

    pub async fn watch(&self, request: WatchRequest) -> Result<Watcher, WatchError> {
        Ok(Watcher { watcher: self.store.watch(request).await?, keys: self.encryption.keys.clone() })
    }

    /// Runs a transaction conditional on the encryption plan. If the plan changed, it re-encrypts and retries.
    async fn txn_by_plan(&self, txn: Txn, key: String, mut guard: PlanGuard) -> Result<TxnResponse, Error> {
        let attempts = async {
            loop {
                let Ok(plan_revision) = guard.follows.wait_for(Option::is_some).await.map(|state| *state) else {
                    return Err(Error::Store(skiff_store::Error::Stopped));
                };
                let plan_revision = plan_revision.unwrap_or_default();

                let mut encrypted = self.encrypt_values(txn.clone())?;
                encrypted.compare.push(Compare::mod_revision(guard.plan, plan_revision));
                let plan = RangeRequest { range: KeyRange::key(guard.plan), ..Default::default() };
                encrypted.failure.push(Op::Range(plan));
                let mut response = self.submit(encrypted).await?;
                if response.succeeded {
                    return Ok(response);
                }

                let Some(OpResponse::Range(plan)) = response.responses.pop() else { return Ok(response) };
                if plan.kvs.first().map_or(0, |kv| kv.mod_revision) == plan_revision {
                    return Ok(response);
                }
                let Ok(_) = guard.follows.wait_for(|revision| *revision != Some(plan_revision)).await else {
                    return Err(Error::Store(skiff_store::Error::Stopped));
                };
            }
        };

        tokio::time::timeout(KEY_WAIT_TIMEOUT, attempts).await.unwrap_or(Err(Error::NotReady { key }))
    }

    fn encrypt_values(&self, mut txn: Txn) -> Result<Txn, Error> {
        txn.success.iter_mut().chain(&mut txn.failure).try_for_each(|op| self.seal(op))?;
        Ok(txn)
    }

    fn seal(&self, op: &mut Op) -> Result<(), Error> {
        let Op::Put(put) = op else { return Ok(()) };
        if !self.encryption.covers(&put.key) {
            return Ok(());
        }
        let sealed = self.encryption.keys.seal(&put.key, &put.value);
        if let Some(sealed) = sealed.map_err(|reason| Error::NotSealed { key: display_key(&put.key), reason })? {
            put.value = Bytes::from(sealed);
        }
        Ok(())
    }
}

fn decrypt_range(keys: &Keyring, response: &mut RangeResponse) -> Result<(), Error> {
    decrypt_pairs(keys, &mut response.kvs)
}

fn decrypt_pairs(keys: &Keyring, pairs: &mut [KeyValue]) -> Result<(), Error> {
    pairs.iter_mut().try_for_each(|kv| {
        if let Some(value) = open(keys, kv)? {
            kv.value = value;
        }
        Ok(())
    })
}

/// The plaintext of a value, or `None` if it is not encrypted.
fn open(keys: &Keyring, kv: &KeyValue) -> Result<Option<Bytes>, Error> {
    let plaintext = keys.open(&kv.key, &kv.value);
    Ok(plaintext.map_err(|reason| Error::Sealed { key: display_key(&kv.key), reason })?.map(Bytes::from))
}

fn decrypt_batch(keys: &Keyring, mut batch: WatchBatch) -> Result<WatchBatch, WatchError> {
    for event in &mut batch.events {
        if let Some(decrypted) = decrypt_event(keys, event).map_err(WatchError::Sealed)? {
            *event = Arc::new(decrypted);
        }
    }
    Ok(batch)
}

/// The decrypted event, or `None` if nothing in it is encrypted.
fn decrypt_event(keys: &Keyring, event: &Event) -> Result<Option<Event>, Error> {
    let value_after = open(keys, &event.kv)?;
    let value_before = event.prev.as_deref().map(|kv| open(keys, kv)).transpose()?.flatten();
    if value_after.is_none() && value_before.is_none() {
        return Ok(None);
    }

    let with_value = |kv: &Arc<KeyValue>, plaintext: Option<Bytes>| match plaintext {
        Some(value) => Arc::new(KeyValue { value, ..KeyValue::clone(kv) }),
        None => kv.clone(),
    };
    let prev = event.prev.as_ref().map(|kv| with_value(kv, value_before));
    Ok(Some(Event::new(event.kind, with_value(&event.kv, value_after), prev)))
}

/// Formats a store key for error messages.
fn display_key(key: &[u8]) -> String {
    let text = String::from_utf8_lossy(key);
    text.strip_prefix(keys::ROOT).unwrap_or(&text).to_owned()
}

/// A store watch that decrypts its events.
pub struct Watcher {
    watcher: skiff_store::Watcher,
    keys: Keyring,
}

impl Watcher {
    /// The revisions of the past that are still to be delivered.
    pub fn backlog_len(&self) -> usize {
        self.watcher.backlog_len()
    }

    /// The next batch of events. Cancel safe.
    pub async fn next(&mut self) -> Result<WatchBatch, WatchError> {
        let batch = self.watcher.next().await?;
        decrypt_batch(&self.keys, batch)
    }

    /// The next events, if they are ready. Never waits.
    pub fn try_next(&mut self) -> Result<Option<WatchBatch>, WatchError> {
        self.watcher.try_next().map(|batch| decrypt_batch(&self.keys, batch)).transpose()
    }

    /// The revision that this watch has reached, if no events are pending.
    pub fn progress(&mut self) -> WatchBatch {
        self.watcher.progress()
    }
}

/// A conditional update of another object in the same transaction.
#[derive(Debug, Clone)]
pub struct Put {
    pub key: String,
    /// The revision at which it was read.
    pub expected: Revision,
    pub value: Bytes,
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_identity::encryption::{EncryptionKeys, sealed_with};
    use skiff_store::EventKind;

    const SECRET: &str = "/registry/core/secrets/a/b";
    const OTHER: &str = "/registry/core/configmaps/a/b";

    async fn objects() -> ObjectStore {
        let keys = Keyring::new(EncryptionKeys::generate().unwrap()).unwrap();
        ObjectStore::new(Store::in_memory().await, EncryptionAtRest::new(keys, &["secrets".into()]).unwrap())
    }

    fn get(key: &str) -> RangeRequest {
        RangeRequest { range: KeyRange::key(key.as_bytes().to_vec()), ..Default::default() }
    }

    fn put(key: &str, value: &str) -> Txn {
        Txn::of(Op::put(key.as_bytes().to_vec(), value.as_bytes().to_vec()))
    }

    #[tokio::test]
    async fn listed_kinds_are_encrypted_transparently() {
        let objects = objects().await;
        let mut watcher =
            objects.watch(WatchRequest { range: KeyRange::prefix(b"/".to_vec()), start_revision: 1 }).await.unwrap();

        for (key, is_encrypted) in [(SECRET, true), (OTHER, false)] {
            objects.txn(put(key, "one")).await.unwrap();
            objects.txn(put(key, "two")).await.unwrap();
            let raw = objects.store().range(get(key)).await.unwrap().kvs.remove(0);
            assert_eq!(sealed_with(&raw.value).is_some(), is_encrypted, "{key}");
            assert_eq!(objects.range(get(key)).await.unwrap().kvs[0].value, "two");
            objects.txn(Txn::of(Op::delete(key.as_bytes().to_vec()))).await.unwrap();
        }

        let mut changes = Vec::new();
        while changes.len() < 6 {
            for event in watcher.next().await.unwrap().events {
                let text = |kv: &KeyValue| String::from_utf8_lossy(&kv.value).into_owned();
                let current = if event.kind == EventKind::Put { text(&event.kv) } else { "gone".into() };
                changes.push((event.prev.as_deref().map(text).unwrap_or_default(), current));
            }
        }

        let expected = [("", "one"), ("one", "two"), ("two", "gone")].map(|(a, b)| (a.to_owned(), b.to_owned()));
        assert_eq!(changes, [expected.clone(), expected].concat());
    }

    /// Existing plaintext stays readable. A missing key gives an actionable error in both lists and watches.
    #[tokio::test]
    async fn reads_plaintext_and_reports_missing_key() {
        let objects = objects().await;
        objects.store().txn(put(SECRET, "{plain}")).await.unwrap();
        assert_eq!(objects.range(get(SECRET)).await.unwrap().kvs[0].value, "{plain}");

        objects.txn(put(SECRET, "{}")).await.unwrap();
        let keyless = ObjectStore::from(objects.store().clone());
        let error = keyless.range(get(SECRET)).await.unwrap_err().to_string();
        assert!(error.contains("core/secrets/a/b") && error.contains("sealing.keys"), "{error}");

        let mut watcher =
            keyless.watch(WatchRequest { range: KeyRange::prefix(b"/".to_vec()), start_revision: 1 }).await.unwrap();
        let watch_error = loop {
            match watcher.next().await {
                Ok(_) => continue,
                Err(watch_error) => break watch_error,
            }
        };

        assert!(matches!(watch_error, WatchError::Sealed(_)), "{watch_error}");
    }

    /// A write under an outdated plan does not commit. It is re-encrypted once the keys catch up, or fails.
    #[tokio::test]
    async fn write_requires_current_encryption_plan() {
        const PLAN: &str = "/plan";
        let keys = Keyring::new(EncryptionKeys::generate().unwrap()).unwrap();
        let (plan_sender, follows) = watch::channel(Some(0));
        let encryption = EncryptionAtRest::new(keys.clone(), &["secrets".into()]).unwrap();
        let encryption = encryption.following(PlanGuard { plan: PLAN, follows });
        let objects = ObjectStore::new(Store::in_memory().await, encryption);
        let stored_key_id = async || sealed_with(&objects.store().range(get(SECRET)).await.unwrap().kvs[0].value);

        objects.txn(put(SECRET, "one")).await.unwrap();
        let old = keys.keys().current;
        assert_eq!(stored_key_id().await, old);

        // The plan changes without this server noticing.
        let plan = objects.store().txn(put(PLAN, "another key")).await.unwrap().revision;
        let error = objects.txn(put(SECRET, "two")).await.unwrap_err().to_string();
        assert!(error.contains("core/secrets/a/b") && error.contains("skiff secrets-encrypt status"), "{error}");
        assert_eq!(objects.range(get(SECRET)).await.unwrap().kvs[0].value, "one");

        // Unencrypted writes are not blocked.
        objects.txn(put(OTHER, "two")).await.unwrap();
        let writer = objects.clone();
        let pending_write = put(SECRET, "three");
        let writing = tokio::spawn(async move { writer.txn(pending_write).await });

        tokio::task::yield_now().await;
        let mut newer = keys.keys();
        let key = skiff_identity::encryption::EncryptionKey::generate().unwrap();
        newer.add(key.clone());
        newer.current = Some(key.id);
        keys.replace(newer).unwrap();
        plan_sender.send_replace(Some(plan));

        assert!(writing.await.unwrap().unwrap().succeeded);
        assert_eq!(stored_key_id().await, Some(key.id));

        // A transaction whose own condition fails returns its own responses.
        let mut raced = put(SECRET, "four");
        raced.compare.push(Compare::mod_revision(SECRET, 0));
        let raced = objects.txn(raced).await.unwrap();
        assert!(!raced.succeeded && raced.responses.is_empty());
    }

    #[test]
    fn only_stored_kinds_can_be_encrypted() {
        let is_accepted = |name: &str| EncryptionAtRest::new(Keyring::default(), &[name.to_owned()]).is_ok();
        for (name, expected) in [
            ("secrets", true),
            ("configmaps", true),
            ("deployments.apps", true),
            ("secret", false),
            ("deployments", false),
            ("", false),
        ] {
            assert_eq!(is_accepted(name), expected, "{name}");
        }
    }
}
