//! How far an image has come, counted by all who bring a part of it.

use std::sync::{Mutex, PoisonError};

/// How far a pull has come with the layers that were not here.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// Those that have come.
    pub layers: u64,
    /// Those of them that other nodes gave.
    pub layers_of_peers: u64,
    /// All of them.
    pub layers_total: u64,
    /// Packed bytes that have come.
    pub bytes: u64,
    /// All of them.
    pub bytes_total: u64,
}

/// Tells somebody of each change.
pub struct Meter<'a> {
    progress: Mutex<Progress>,
    tell: &'a (dyn Fn(Progress) + Sync),
}

impl<'a> Meter<'a> {
    /// Before anything is known.
    pub fn new(tell: &'a (dyn Fn(Progress) + Sync)) -> Meter<'a> {
        Meter { progress: Mutex::default(), tell }
    }

    /// Changes the count, and tells of it.
    pub fn count(&self, change: impl FnOnce(&mut Progress)) {
        let mut progress = self.progress.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut progress);
        (self.tell)(*progress);
    }

    /// Layers of these lengths are to come; their sum.
    pub(super) fn begin(&self, sizes: impl ExactSizeIterator<Item = u64>) -> u64 {
        let (layers_total, bytes_total) = (sizes.len() as u64, sizes.fold(0, u64::saturating_add));
        self.count(|progress| *progress = Progress { layers_total, bytes_total, ..Progress::default() });
        bytes_total
    }
}
