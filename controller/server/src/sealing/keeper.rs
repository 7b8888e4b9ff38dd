//! A server's encryption keys, and their records in the store.

use super::super::Files;
use super::records;
use super::records::{Plan, Records};
use skiff_apiserver::Following;
use skiff_identity::sealing::{Keyring, SealingKeys};
use skiff_store::{Compare, Op, Revision, Term, Txn};
use std::sync::{Mutex, PoisonError};
use tokio::sync::watch;

/// This server's keys, in use and on its disk: the disk first.
pub struct Keeper {
    pub(super) files: Files,
    pub ring: Keyring,
    /// The revision of the plan that the keys in use follow; None while one is lacking.
    pub follows: watch::Sender<Option<Revision>>,
    /// One change at a time.
    pub(super) changing: Mutex<()>,
}

impl Keeper {
    /// # Errors
    /// The file cannot be read.
    pub fn open(files: &Files) -> anyhow::Result<Keeper> {
        let ring = Keyring::new(files.sealing_keys()?)?;
        Ok(Keeper { files: files.clone(), ring, follows: watch::Sender::new(None), changing: Mutex::default() })
    }

    /// By which plan this server may seal.
    pub fn following(&self) -> Following {
        Following { plan: records::PLAN, follows: self.follows.subscribe() }
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut SealingKeys)) -> anyhow::Result<()> {
        let _one = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        let mut keys = self.ring.keys();
        change(&mut keys);
        self.files.keep_sealing_keys(&keys)?;
        Ok(self.ring.replace(keys)?)
    }
}

/// Writes a plan if the one that was read still stands.
pub(super) fn plan_txn(plan: &Plan, records: &Records, fence: Option<Term>) -> anyhow::Result<Txn> {
    Ok(Txn {
        compare: vec![Compare::mod_revision(records::PLAN, records.plan_revision)],
        success: vec![Op::put(records::PLAN, serde_json::to_vec(plan)?)],
        failure: Vec::new(),
        fence,
    })
}
