//! MVCC compaction, incremental freeing of compacted revisions, and iteration over keys for snapshots and hashes.
//!
//! Compaction only sets a revision, before which nothing is readable. [`Kv::sweep`] frees the memory a few revisions at
//! a time, between batches. Sweep progress is local to a replica and never affects a response.

use super::Kv;
use super::record::Record;
use crate::error::Error;
use crate::types::*;
use bytes::Bytes;
use std::sync::Arc;

impl Kv {
    /// Compacts history before `revision`. Reads at it and later, and watches from `revision + 1` on, still work.
    pub fn compact(&mut self, revision: Revision) -> Result<(), Error> {
        if revision > self.revision {
            return Err(Error::Future { requested: revision, current: self.revision });
        }
        if revision <= self.compacted {
            return Err(Error::Compacted { requested: revision, oldest: self.compacted });
        }
        self.compacted = revision;
        Ok(())
    }

    /// Frees the versions of up to `revisions` compacted revisions. Returns whether more can be freed now.
    pub fn sweep(&mut self, revisions: usize) -> bool {
        if self.pins > 0 {
            return false;
        }

        let mut dropped = 0;
        let mut last_revision = 0;
        let mut key = Vec::new();
        while let Some((_, change)) = self.blocks.oldest().filter(|(_, change)| change.mod_revision <= self.compacted) {
            if change.mod_revision != last_revision {
                if dropped == revisions {
                    return true;
                }
                dropped += 1;
                last_revision = change.mod_revision;
            }
            key.clear();
            key.extend_from_slice(change.key);
            self.blocks.pass();
            // Only keys that changed since the last compaction can have something to drop.
            self.sweep_key(&key);
        }

        if dropped == 0 {
            self.clean();
        }
        !self.swept()
    }

    /// Whether all compacted data has been freed.
    pub fn swept(&self) -> bool {
        self.blocks.is_clean() && self.blocks.oldest().is_none_or(|(_, change)| change.mod_revision > self.compacted)
    }

    fn sweep_key(&mut self, key: &[u8]) {
        let blocks = &self.blocks;
        let removed = self.index.drop_oldest(blocks, key, |versions| {
            unreadable(versions.iter().map(|location| blocks.get(*location)), self.compacted)
        });
        for location in removed {
            self.size -= self.blocks.get(location).size();
            self.blocks.release(location);
        }
    }

    /// Relocates the live records of one sparse block, and frees it.
    fn clean(&mut self) {
        for location in self.blocks.to_clean() {
            if bug!("cleaning_loses_a_version")
                && self.index.get(&self.blocks, self.blocks.key(location)).contains(&location)
            {
                self.index.drop_oldest(&self.blocks, self.blocks.key(location), <[_]>::len);
            }
            self.index.relocate(&mut self.blocks, location, |blocks| blocks.relocate(location));
        }
        self.blocks.cleaned();
    }

    /// Suspends sweeping until the matching [`Kv::unpin`], while a snapshot is written.
    pub fn pin(&mut self) {
        self.pins += 1;
    }

    /// Releases a [`Kv::pin`].
    pub fn unpin(&mut self) {
        self.pins = self.pins.saturating_sub(1);
    }

    /// Up to `max` keys after `after`, with all their versions up to `revision`. Snapshots use it to iterate without
    /// blocking writes.
    pub fn chunk_after(
        &self,
        after: Option<&Bytes>,
        max: usize,
        revision: Revision,
    ) -> (Vec<Arc<KeyValue>>, Option<Bytes>) {
        // The successor of a key is that key followed by a zero byte.
        let from = after.map_or_else(Vec::new, |after| [&after[..], &[0]].concat());

        let mut pairs = Vec::new();
        let mut last = None;
        for versions in self.index.range(&self.blocks, &from, None).take(max) {
            let records = versions.iter().map(|location| (*location, self.blocks.get(*location)));
            pairs.extend(
                records
                    .take_while(|(_, record)| record.mod_revision <= revision)
                    .map(|(location, record)| self.pair(location, record)),
            );
            last = versions.last();
        }

        (pairs, last.map(|location| Bytes::copy_from_slice(self.blocks.key(*location))))
    }
}

/// How many of a key's versions, oldest first, are unreadable. The newest at or before the compaction is retained,
/// unless it is a tombstone.
pub(super) fn unreadable<'a, I>(versions: I, compacted: Revision) -> usize
where
    I: DoubleEndedIterator<Item = Record<'a>> + ExactSizeIterator,
{
    match versions.enumerate().rev().find(|(_, record)| record.mod_revision <= compacted) {
        Some((i, record)) if record.is_tombstone() => i + 1,
        Some((i, _)) => i + bug!("compaction_drops_live_version") as usize,
        None => 0,
    }
}

/// Hashes the data readable from `compacted` to `revision`, so consistent replicas match regardless of sweep progress.
/// Feed it every version in the order of [`Kv::chunk_after`].
pub struct Hasher {
    hasher: crc32fast::Hasher,
    compacted: Revision,
    revision: Revision,
    /// The current key's newest version at or before the compaction.
    base_version: Option<Arc<KeyValue>>,
}

impl Hasher {
    pub fn new(compacted: Revision, revision: Revision) -> Self {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&compacted.to_be_bytes());
        Hasher { hasher, compacted, revision, base_version: None }
    }

    pub fn feed(&mut self, kv: &Arc<KeyValue>) {
        if self.base_version.as_ref().is_some_and(|base| base.key != kv.key) {
            self.flush();
        }
        if kv.mod_revision <= self.compacted {
            self.base_version = Some(kv.clone());
        } else if kv.mod_revision <= self.revision {
            self.flush();
            digest(&mut self.hasher, kv);
        }
    }

    fn flush(&mut self) {
        if let Some(kv) = self.base_version.take().filter(|kv| kv.version != 0) {
            digest(&mut self.hasher, &kv);
        }
    }

    pub fn finish(mut self) -> u32 {
        self.flush();
        self.hasher.finalize()
    }
}

fn digest(hasher: &mut crc32fast::Hasher, kv: &KeyValue) {
    hasher.update(&(kv.key.len() as u32).to_be_bytes());
    hasher.update(&kv.key);
    for number in [kv.create_revision, kv.mod_revision, kv.version, kv.lease as u64] {
        hasher.update(&number.to_be_bytes());
    }
    hasher.update(&kv.value);
}
