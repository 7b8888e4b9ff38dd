//! How much each namespace may still grow before this server measures it again.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::time::Instant;

/// Most namespaces never need more, and so are never measured.
const FIRST_ALLOWANCE: Amount = Amount { pods: 50, bytes: 2 << 20 };
/// The entries of deleted namespaces go when there are this many.
const ENTRIES_MAX: usize = 20_000;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Amount {
    /// Those that have not finished.
    pub pods: usize,
    pub bytes: usize,
}

impl Amount {
    pub fn checked_sub(self, other: Amount) -> Option<Amount> {
        Some(Amount { pods: self.pods.checked_sub(other.pods)?, bytes: self.bytes.checked_sub(other.bytes)? })
    }
}

#[derive(Clone, Copy)]
pub struct Measurement {
    pub at: Instant,
    pub used: Amount,
    pub limit: Amount,
}

pub struct Allowance {
    pub left: Amount,
    pub last: Option<Measurement>,
}

/// By namespace.
#[derive(Default)]
pub struct Allowances(Mutex<HashMap<String, Arc<tokio::sync::Mutex<Allowance>>>>);

impl Allowances {
    pub fn of(&self, namespace: &str) -> Arc<tokio::sync::Mutex<Allowance>> {
        let mut all = self.0.lock();
        if all.len() > ENTRIES_MAX {
            all.clear();
        }

        let first = || Arc::new(Allowance { left: FIRST_ALLOWANCE, last: None }.into());
        all.entry(namespace.into()).or_insert_with(first).clone()
    }
}
