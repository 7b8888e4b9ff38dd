//! etcd-style transactions on the MVCC store: validated first, then applied atomically at one revision.

use super::Kv;
use crate::error::Error;
use crate::types::*;
use bytes::Bytes;
use std::collections::HashSet;
use std::sync::Arc;

impl Kv {
    /// Applies a transaction; an error changes nothing. Also returns its events, which all have the new revision.
    pub fn txn(&mut self, txn: &Txn) -> Result<(TxnResponse, Vec<Arc<Event>>), Error> {
        if let Err(error) = self.check(txn, &mut ChangedKeys::default()) {
            if bug!("failed_txn_partly_applied") {
                self.apply_partially(txn);
            }
            return Err(error);
        }

        let next_revision = self.revision + 1;
        let mut events = Vec::new();
        let mut response = self.run(txn, next_revision, &mut events);
        self.finish_change(&events);
        response.revision = self.revision;
        Ok((response, events))
    }

    /// Injected bug: applies the first operation of a rejected transaction.
    #[cold]
    fn apply_partially(&mut self, txn: &Txn) {
        if let Some(Op::Put(put)) = self.branch(txn).first().cloned() {
            let next_revision = self.revision + 1;
            let mut events = Vec::new();
            self.put(&put, next_revision, &mut events);
            self.finish_change(&events);
        }
    }

    /// Executes a read-only transaction without the log.
    pub fn read_txn(&self, txn: &Txn) -> Result<TxnResponse, Error> {
        self.check(txn, &mut ChangedKeys::default())?;
        Ok(self.run_reads(txn))
    }

    /// Detects failures before anything is changed. The branches taken depend only on the state before the transaction,
    /// because comparisons in nested transactions also see that state.
    fn check(&self, txn: &Txn, changed: &mut ChangedKeys) -> Result<(), Error> {
        for op in self.branch(txn) {
            match op {
                Op::Put(put) => {
                    if put.lease != 0 && !put.ignore_lease && !self.leases.contains(put.lease) {
                        return Err(Error::LeaseNotFound(put.lease));
                    }
                    if (put.ignore_value || put.ignore_lease) && !self.contains_key(&put.key) {
                        return Err(Error::KeyNotFound(text(&put.key)));
                    }
                    changed.put(&put.key)?;
                }
                Op::Delete(delete) => changed.delete(&delete.range)?,
                Op::Range(range) => self.check_revision(range.revision)?,
                Op::Txn(nested) => self.check(nested, changed)?,
            }
        }
        Ok(())
    }

    fn branch<'t>(&self, txn: &'t Txn) -> &'t [Op] {
        if txn.compare.iter().all(|compare| self.holds(compare)) { &txn.success } else { &txn.failure }
    }

    fn run(&mut self, txn: &Txn, revision: Revision, events: &mut Vec<Arc<Event>>) -> TxnResponse {
        // All comparisons, nested ones too, are decided on the state before the first write.
        let plan = self.plan(txn);
        self.execute(txn, &plan, revision, events)
    }

    fn plan(&self, txn: &Txn) -> Plan {
        let succeeded = txn.compare.iter().all(|compare| self.holds(compare));
        let branch = if succeeded { &txn.success } else { &txn.failure };
        let nested = branch.iter().filter_map(|op| match op {
            Op::Txn(nested) => Some(self.plan(nested)),
            _ => None,
        });
        Plan { succeeded, nested: nested.collect() }
    }

    fn execute(&mut self, txn: &Txn, plan: &Plan, revision: Revision, events: &mut Vec<Arc<Event>>) -> TxnResponse {
        let branch = if plan.succeeded { &txn.success } else { &txn.failure };
        let mut nested_plans = plan.nested.iter();
        let mut responses = Vec::with_capacity(branch.len());

        for op in branch {
            responses.push(match op {
                Op::Put(put) => {
                    let prev = self.put(put, revision, events);
                    OpResponse::Put { prev: prev.filter(|_| put.prev_kv) }
                }
                Op::Delete(delete) => {
                    let deleted = self.delete(&delete.range, revision, events);
                    OpResponse::Delete {
                        deleted: deleted.len(),
                        prev: if delete.prev_kv { deleted } else { Vec::new() },
                    }
                }
                Op::Range(range) => OpResponse::Range(self.range_unchecked(range)),
                Op::Txn(nested) => match nested_plans.next() {
                    Some(plan) => OpResponse::Txn(self.execute(nested, plan, revision, events)),
                    None => continue,
                },
            });
        }
        TxnResponse { revision, succeeded: plan.succeeded, responses }
    }

    fn run_reads(&self, txn: &Txn) -> TxnResponse {
        let succeeded = txn.compare.iter().all(|compare| self.holds(compare));
        let branch = if succeeded { &txn.success } else { &txn.failure };
        let responses = branch.iter().filter_map(|op| match op {
            Op::Range(range) => Some(OpResponse::Range(self.range_unchecked(range))),
            Op::Txn(nested) => Some(OpResponse::Txn(self.run_reads(nested))),
            Op::Put(_) | Op::Delete(_) => None,
        });
        TxnResponse { revision: self.revision, succeeded, responses: responses.collect() }
    }
}

/// Which branch runs, for a transaction and those nested in that branch.
struct Plan {
    succeeded: bool,
    nested: Vec<Plan>,
}

/// The keys that a transaction has changed so far: each may be changed once. Most transactions change one, which costs
/// nothing.
#[derive(Default)]
struct ChangedKeys {
    first: Option<Bytes>,
    others: HashSet<Bytes>,
}

impl ChangedKeys {
    fn put(&mut self, key: &Bytes) -> Result<(), Error> {
        let Some(first) = &self.first else {
            self.first = Some(key.clone());
            return Ok(());
        };
        let is_duplicate = first == key || !self.others.insert(key.clone());
        if is_duplicate {
            return Err(Error::DuplicateKey(text(key)));
        }
        Ok(())
    }

    fn delete(&mut self, range: &KeyRange) -> Result<(), Error> {
        match self.first.iter().chain(&self.others).find(|key| range.contains(key)) {
            Some(key) => Err(Error::DuplicateKey(text(key))),
            None => Ok(()),
        }
    }
}

fn text(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}
