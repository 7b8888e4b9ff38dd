//! Change history in revision order, replayed to watches that start in the past.

use super::Kv;
use super::blocks::RecordRef;
use super::record::Record;
use crate::types::*;
use std::sync::Arc;

/// A reference to one stored change of one key.
#[derive(Clone, Copy)]
pub struct Change<'a> {
    kv: &'a Kv,
    at: RecordRef,
    record: Record<'a>,
}

impl Change<'_> {
    pub fn key(&self) -> &[u8] {
        self.record.key
    }

    pub fn revision(&self) -> Revision {
        self.record.mod_revision
    }

    /// The watch event for this change.
    pub fn event(&self) -> Arc<Event> {
        let kind = if self.record.is_tombstone() { EventKind::Delete } else { EventKind::Put };
        Arc::new(Event::new(kind, self.kv.pair(self.at, self.record), self.before()))
    }

    /// The previous version, if the key existed. Compaction retains it as long as the change.
    fn before(&self) -> Option<Arc<KeyValue>> {
        let versions = self.kv.index.get(&self.kv.blocks, self.record.key);
        let place = versions.iter().rposition(|at| *at == self.at)?;
        let (at, record) = self.kv.blocks.newest(&versions[..place])?;
        Some(self.kv.pair(at, record))
    }
}

impl Kv {
    /// The changes from `start` on; None if some of them are compacted.
    pub fn changes_from(&self, start: Revision) -> Option<impl Iterator<Item = Change<'_>>> {
        if start <= self.compacted && start != 0 {
            return None;
        }
        let changes = self.blocks.history_from(start.max(self.compacted + 1));
        Some(changes.map(|(at, record)| Change { kv: self, at, record }))
    }
}
