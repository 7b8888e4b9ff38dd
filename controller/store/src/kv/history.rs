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
    location: RecordRef,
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
        Arc::new(Event::new(kind, self.kv.pair(self.location, self.record), self.previous_version()))
    }

    /// The previous version, if the key existed. Compaction retains it as long as the change.
    fn previous_version(&self) -> Option<Arc<KeyValue>> {
        let versions = self.kv.index.get(&self.kv.blocks, self.record.key);
        let position = versions.iter().rposition(|location| *location == self.location)?;
        let (location, record) = self.kv.blocks.newest(&versions[..position])?;
        Some(self.kv.pair(location, record))
    }
}

impl Kv {
    /// The changes from `start` on; None if some of them are compacted.
    pub fn changes_from(&self, start: Revision) -> Option<impl Iterator<Item = Change<'_>>> {
        if start <= self.compacted && start != 0 {
            return None;
        }
        let changes = self.blocks.history_from(start.max(self.compacted + 1));
        Some(changes.map(|(location, record)| Change { kv: self, location, record }))
    }
}
