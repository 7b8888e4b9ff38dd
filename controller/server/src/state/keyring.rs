//! A server's encryption-at-rest keys, and the records in the store that track them.

use super::key_records;
use super::key_records::{KeyPlan, KeyRecords};
use crate::ServerFiles;
use parking_lot::Mutex;
use skiff_apiserver::PlanGuard;
use skiff_identity::encryption::{EncryptionKeys, Keyring};
use skiff_store::{Compare, Op, Revision, Term, Txn};
use tokio::sync::watch;

/// This server's encryption keys. Changes are written to disk before they take effect.
pub struct KeyManager {
    pub(crate) files: ServerFiles,
    pub ring: Keyring,
    /// The revision of the plan that the active keys satisfy; `None` while a key is missing.
    pub follows: watch::Sender<Option<Revision>>,
    /// Serializes key changes.
    pub(crate) changing: Mutex<()>,
}

impl KeyManager {
    /// # Errors
    /// Fails if the key file cannot be read.
    pub fn open(files: &ServerFiles) -> anyhow::Result<KeyManager> {
        let ring = Keyring::new(files.encryption_keys()?)?;
        Ok(KeyManager { files: files.clone(), ring, follows: watch::Sender::new(None), changing: Mutex::default() })
    }

    /// Returns the plan revision under which this server may encrypt.
    pub fn following(&self) -> PlanGuard {
        PlanGuard { plan: key_records::PLAN, follows: self.follows.subscribe() }
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut EncryptionKeys)) -> anyhow::Result<()> {
        let _guard = self.changing.lock();
        let mut keys = self.ring.keys();
        change(&mut keys);
        self.files.save_encryption_keys(&keys)?;
        Ok(self.ring.replace(keys)?)
    }
}

/// Builds a transaction that writes a plan if the stored one is unchanged.
pub(crate) fn plan_txn(plan: &KeyPlan, records: &KeyRecords, fence: Option<Term>) -> anyhow::Result<Txn> {
    Ok(Txn {
        compare: vec![Compare::mod_revision(key_records::PLAN, records.plan_revision)],
        success: vec![Op::put(key_records::PLAN, skiff_json::to_vec(plan)?)],
        failure: Vec::new(),
        fence,
    })
}
