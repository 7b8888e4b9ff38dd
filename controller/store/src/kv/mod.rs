//! The MVCC key-value store: versioned keys, their change history, and the leases attached to them.
//!
//! It is deterministic and has no clock, so replicas that have applied the same entries return the same results. Old
//! versions and their events remain until compaction, so a watch can start in the past. Compacted versions are freed
//! incrementally (`sweep`), because doing it at once would block all requests.

mod blocks;
#[cfg(test)]
mod footprint;
mod history;
mod index;
mod leases;
mod pages;
mod read;
mod record;
mod slab;
pub mod sweep;
#[cfg(test)]
mod tests;
mod txn;

use crate::types::*;
use blocks::{Blocks, RecordRef};
use index::Index;
use leases::Leases;
use record::Record;
use std::sync::Arc;

/// The map and its history.
#[derive(Default)]
pub struct Kv {
    /// Locations of each key's versions.
    index: Index,
    /// All versions, and the changes of every revision after the last that was swept.
    blocks: Blocks,
    revision: Revision,
    compacted: Revision,
    /// Keys and values of all versions, in bytes.
    size: usize,
    /// The part of `size` that is visible at the newest revision.
    live: usize,
    /// Number of snapshots in progress, during which compacted versions are retained.
    pins: usize,
    leases: Leases,
}

impl Kv {
    /// An empty store starts at revision 1, as in etcd.
    pub fn new() -> Self {
        Kv { revision: 1, ..Default::default() }
    }

    /// A store rebuilt from a snapshot's pairs (all versions, in order of key and revision) and its leases.
    pub fn restore(
        revision: Revision,
        compacted: Revision,
        leases: impl Iterator<Item = Lease>,
        pairs: impl Iterator<Item = KeyValue>,
    ) -> Self {
        let mut kv = Kv { revision, compacted, ..Default::default() };
        for lease in leases {
            kv.leases.restore(lease);
        }

        let pairs: Vec<KeyValue> = pairs.collect();
        // Compacted versions are dropped here, because a sweep finds them through history that is no longer available.
        let unreadable = |versions: &[KeyValue]| sweep::unreadable(versions.iter().map(Record::of), compacted);
        let pairs = pairs.chunk_by(|a, b| a.key == b.key).flat_map(|versions| &versions[unreadable(versions)..]);
        let pairs: Vec<&KeyValue> = pairs.collect();
        let locations = kv.store_versions(&pairs);

        let mut offset = 0;
        for versions in pairs.chunk_by(|a, b| a.key == b.key) {
            let Some(newest) = versions.last().map(|pair| Record::of(pair)) else { continue };
            kv.size += versions.iter().map(|pair| Record::of(pair).size()).sum::<usize>();
            if !newest.is_tombstone() {
                kv.leases.attach(newest.lease, newest.key);
                kv.live += newest.size();
            }
            kv.index.append(newest.key, &locations[offset..offset + versions.len()]);
            offset += versions.len();
        }
        kv
    }

    /// Stores versions in blocks: those after the compaction in revision order for watches, the rest in any order.
    fn store_versions(&mut self, pairs: &[&KeyValue]) -> Vec<RecordRef> {
        let mut locations: Vec<_> = pairs.iter().map(|_| RecordRef::default()).collect();
        let mut changes = Vec::new();
        for (pair, location) in pairs.iter().zip(&mut locations) {
            if pair.mod_revision > self.compacted {
                changes.push((pair, location));
            } else {
                *location = self.blocks.settle(&Record::of(pair));
            }
        }

        // The sort is stable, so key order is preserved within a revision.
        changes.sort_by_key(|(pair, _)| pair.mod_revision);
        for (pair, location) in changes {
            *location = self.blocks.push(&Record::of(pair));
        }
        locations
    }

    pub fn revision(&self) -> Revision {
        self.revision
    }

    pub fn compacted(&self) -> Revision {
        self.compacted
    }

    /// Keys and values of all versions, in bytes.
    pub fn size(&self) -> usize {
        self.size
    }

    /// The part of [`Kv::size`] that compaction can free.
    pub fn history_size(&self) -> usize {
        self.size.saturating_sub(self.live)
    }

    pub fn key_count(&self) -> usize {
        self.index.len()
    }

    /// Whether a key currently exists.
    fn contains_key(&self, key: &[u8]) -> bool {
        self.blocks.newest(self.index.get(&self.blocks, key)).is_some()
    }

    /// Converts a stored version to a shared pair.
    fn pair(&self, location: RecordRef, record: Record<'_>) -> Arc<KeyValue> {
        Arc::new(self.blocks.pair(location, record))
    }

    fn put(&mut self, put: &Put, revision: Revision, events: &mut Vec<Arc<Event>>) -> Option<Arc<KeyValue>> {
        let mut prev = None;
        let mut location = RecordRef::default();
        self.index.push(&mut self.blocks, &put.key, |blocks, versions| {
            prev = blocks.newest(versions).map(|(location, record)| Arc::new(blocks.pair(location, record)));
            location = blocks.push(&version(put, prev.as_deref(), revision));
            location
        });

        let record = self.blocks.get(location);
        self.size += record.size();
        self.live += record.size();
        self.live -= prev.as_ref().map_or(0, |prev| Record::of(prev).size());

        let prev_lease = prev.as_ref().map_or(0, |prev| prev.lease);
        if prev_lease != record.lease {
            self.leases.detach(prev_lease, record.key);
            self.leases.attach(record.lease, record.key);
        }

        // The event gets a copy, because the request's bytes would pin a network or log buffer.
        let kv = Arc::new(record.to_pair());
        events.push(Arc::new(Event::new(EventKind::Put, kv, prev.clone())));
        prev
    }

    fn delete(&mut self, range: &KeyRange, revision: Revision, events: &mut Vec<Arc<Event>>) -> Vec<Arc<KeyValue>> {
        let deleted: Vec<_> =
            self.read(range, Revision::MAX).map(|(location, record)| self.pair(location, record)).collect();
        for kv in &deleted {
            let tombstone = Record::tombstone(&kv.key, revision);
            self.size += kv.key.len();
            self.live -= kv.key.len() + kv.value.len();
            self.leases.detach(kv.lease, &kv.key);
            if bug!("delete_without_tombstone") {
                self.blocks.push(&tombstone);
            } else {
                self.index.push(&mut self.blocks, &kv.key, |blocks, _| blocks.push(&tombstone));
            }
            let tombstone = Arc::new(tombstone.to_pair());
            events.push(Arc::new(Event::new(EventKind::Delete, tombstone, Some(kv.clone()))));
        }
        deleted
    }

    /// Finishes a change, advancing the revision if it had any effect.
    fn finish_change(&mut self, events: &[Arc<Event>]) {
        if !events.is_empty() {
            self.revision += 1;
        }
    }
}

/// The new version that a put creates, given the previous one.
fn version<'a>(put: &'a Put, prev: Option<&'a KeyValue>, revision: Revision) -> Record<'a> {
    Record {
        key: &put.key,
        value: prev.filter(|_| put.ignore_value).map_or(&put.value[..], |prev| &prev.value[..]),
        create_revision: prev.map_or(revision, |prev| prev.create_revision),
        mod_revision: revision,
        version: prev.map_or(1, |prev| prev.version + 1),
        lease: prev.filter(|_| put.ignore_lease).map_or(put.lease, |prev| prev.lease),
    }
}
