//! Arena allocator for the MVCC store's key-value revisions, packed into blocks with only a few bytes of overhead each.
//!
//! ```text
//!   settled blocks, in no order                  the history, in order of revision
//!   [ ... ][ ... ][ open ]   <- cleaning    [ passed | not yet ][ ... ][ ... ][ open ]  <- new versions
//! ```
//!
//! Writes are appended to the history, which doubles as the change list for watches. Once compaction has passed a
//! history block, it is settled: its position no longer matters. A sparse settled block is cleaned: its live records
//! move to another block, and it is freed. Written data is immutable, so readers share slices of a full block, which
//! lives as long as the last of them.
//!
//! Every [`RecordRef`] must be returned through [`Blocks::release`], or its block leaks.

use super::pages::Pages;
use super::record::{NUMBERS_MAX, Record, split_key};
use super::slab::Slab;
use crate::types::{KeyValue, Revision};
use bytes::Bytes;
use std::collections::VecDeque;

/// The location of a version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordRef {
    pub block: u32,
    pub offset: u16,
    /// Used by the index in its leaves; 0 elsewhere. It fits in what would be padding.
    pub list: u16,
}

impl RecordRef {
    fn new(block: u32, offset: usize) -> Self {
        RecordRef { block, offset: offset as u16, list: 0 }
    }
}

/// Block size: large compared with most records, so that little is wasted at the end, and small enough to clean in one
/// step.
const BLOCK_BYTES: usize = 64 << 10;
const _: () = assert!(BLOCK_BYTES <= 1 << 16, "an offset takes two bytes");
/// A record larger than this fraction of a block gets a dedicated block.
const LARGE_RECORD_DIVISOR: usize = 4;

pub struct Blocks {
    blocks: Slab<Block>,
    /// Blocks that watches of the past read, in order of revision.
    history: VecDeque<u32>,
    /// Offset that compaction has reached in the first of them.
    passed: usize,
    /// The last history block, which receives new versions.
    newest: Option<u32>,
    /// The settled block that receives relocated records.
    settling: Option<u32>,
    /// Blocks to be cleaned.
    sparse: VecDeque<u32>,
    block_bytes: usize,
}

struct Block {
    memory: Memory,
    /// Bytes of referenced records.
    live: usize,
    in_history: bool,
    is_sparse: bool,
}

enum Memory {
    /// Records are still appended.
    Open(Vec<u8>),
    Full(Bytes),
}

impl Memory {
    fn bytes(&self) -> &[u8] {
        match self {
            Memory::Open(bytes) => bytes,
            Memory::Full(bytes) => bytes,
        }
    }
}

impl Default for Blocks {
    fn default() -> Self {
        // Tiny blocks, so that filling, settling and cleaning happen constantly.
        #[cfg(simulation)]
        if crate::sim_control::is_running() {
            return Blocks::with_block_bytes(512);
        }
        Blocks::with_block_bytes(BLOCK_BYTES)
    }
}

impl Blocks {
    pub fn with_block_bytes(block_bytes: usize) -> Self {
        Blocks {
            blocks: Slab::default(),
            history: VecDeque::new(),
            passed: 0,
            newest: None,
            settling: None,
            sparse: VecDeque::new(),
            block_bytes,
        }
    }

    /// Adds the newest version to the history.
    pub fn push(&mut self, record: &Record) -> RecordRef {
        let needed = record.size() + NUMBERS_MAX;
        if let Some(open) = self.newest.filter(|open| !self.has_space(*open, needed)) {
            self.newest = None;
            self.close(open);
        }

        let block = match self.newest {
            Some(open) => open,
            None => {
                let block = self.open(needed, true);
                self.history.push_back(block);
                block
            }
        };

        let location = self.append(block, record);
        self.newest = (!self.is_large(needed)).then_some(block);
        if self.newest.is_none() {
            self.close(block);
        }
        location
    }

    /// Adds a version that is no longer part of the history.
    pub fn settle(&mut self, record: &Record) -> RecordRef {
        let needed = record.size() + NUMBERS_MAX;
        if self.is_large(needed) {
            let block = self.open(needed, false);
            let location = self.append(block, record);
            self.close(block);
            return location;
        }

        if let Some(open) = self.settling.filter(|open| !self.has_space(*open, needed)) {
            self.close(open);
            self.settling = None;
        }
        let block = match self.settling {
            Some(open) => open,
            None => self.open(needed, false),
        };
        self.settling = Some(block);
        self.append(block, record)
    }

    fn is_large(&self, needed: usize) -> bool {
        needed > self.block_bytes / LARGE_RECORD_DIVISOR
    }

    fn open(&mut self, needed: usize, is_in_history: bool) -> u32 {
        let bytes = if self.is_large(needed) { needed } else { self.block_bytes };
        let memory = Memory::Open(Vec::with_capacity(bytes));
        self.blocks.insert(Block { memory, live: 0, in_history: is_in_history, is_sparse: false })
    }

    fn has_space(&self, block: u32, needed: usize) -> bool {
        match self.blocks.get(block).map(|block| &block.memory) {
            Some(Memory::Open(bytes)) => bytes.capacity() - bytes.len() >= needed,
            _ => false,
        }
    }

    fn append(&mut self, block: u32, record: &Record) -> RecordRef {
        let mut offset = 0;
        if let Some(Block { memory: Memory::Open(bytes), live, .. }) = self.blocks.get_mut(block) {
            offset = bytes.len();
            record.encode(bytes);
            *live += bytes.len() - offset;
        }
        RecordRef::new(block, offset)
    }

    /// Makes a block immutable, so that readers can share it.
    fn close(&mut self, number: u32) {
        let Some(block) = self.blocks.get_mut(number) else { return };

        if let Memory::Open(bytes) = &mut block.memory {
            let mut bytes = std::mem::take(bytes);
            // Shrinking by a little would only leave an unusable hole.
            if bytes.capacity() - bytes.len() > self.block_bytes / 16 {
                bytes.shrink_to_fit();
            }
            block.memory = Memory::Full(Bytes::from_owner(Pages(bytes)));
        }

        self.settle_passed();
        self.free_or_queue(number);
    }

    fn bytes_at(&self, location: RecordRef) -> &[u8] {
        self.blocks.get(location.block).map_or(&[], |block| &block.memory.bytes()[location.offset as usize..])
    }

    pub fn get(&self, location: RecordRef) -> Record<'_> {
        Record::decode(self.bytes_at(location)).0
    }

    /// The last of these versions of a key, which are in order, unless it is a deletion.
    pub fn newest(&self, versions: &[RecordRef]) -> Option<(RecordRef, Record<'_>)> {
        let location = *versions.last()?;
        Some((location, self.get(location))).filter(|(_, record)| !record.is_tombstone())
    }

    pub fn key(&self, location: RecordRef) -> &[u8] {
        split_key(self.bytes_at(location)).0
    }

    /// The pair at a location. It shares the block's memory, unless the block is still open.
    pub fn pair(&self, location: RecordRef, record: Record<'_>) -> KeyValue {
        match self.blocks.get(location.block).map(|block| &block.memory) {
            Some(Memory::Full(bytes)) => record.slice_of(bytes),
            _ => record.to_pair(),
        }
    }

    /// Releases a version that is no longer referenced.
    pub fn release(&mut self, location: RecordRef) {
        let length = Record::decode(self.bytes_at(location)).1;
        if let Some(block) = self.blocks.get_mut(location.block) {
            block.live = block.live.saturating_sub(length);
        }
        self.free_or_queue(location.block);
    }

    /// Frees an unreferenced block, or queues it for cleaning once a third of it is dead.
    fn free_or_queue(&mut self, number: u32) {
        let Some(block) = self.blocks.get_mut(number) else { return };
        let Memory::Full(bytes) = &block.memory else { return };
        if block.in_history || block.is_sparse {
            return;
        }

        if block.live == 0 {
            self.blocks.remove(number);
        } else if block.live * 3 < bytes.len() * 2 {
            block.is_sparse = true;
            self.sparse.push_back(number);
        }
    }

    /// The oldest change of the history that compaction has not passed.
    pub fn oldest(&self) -> Option<(RecordRef, Record<'_>)> {
        let block = *self.history.front()?;
        let data = self.blocks.get(block)?.memory.bytes().get(self.passed..).filter(|rest| !rest.is_empty())?;
        Some((RecordRef::new(block, self.passed), Record::decode(data).0))
    }

    /// Takes the oldest change out of the history. The version itself stays while it is referred to.
    pub fn pass(&mut self) {
        let Some(front) = self.history.front().and_then(|front| self.blocks.get(*front)) else { return };
        if let Some(rest) = front.memory.bytes().get(self.passed..).filter(|rest| !rest.is_empty()) {
            self.passed += Record::decode(rest).1;
        }
        self.settle_passed();
    }

    /// Blocks leave the history once compaction has passed all of them.
    fn settle_passed(&mut self) {
        while let Some(number) = self.history.front().copied() {
            let Some(block) = self.blocks.get_mut(number) else { return };
            match &block.memory {
                Memory::Full(bytes) if self.passed >= bytes.len() => {}
                _ => return,
            }
            block.in_history = false;
            self.history.pop_front();
            self.passed = 0;
            self.free_or_queue(number);
        }
    }

    /// The changes from a revision on, in order.
    pub fn history_from(&self, start: Revision) -> impl Iterator<Item = (RecordRef, Record<'_>)> {
        let first = |number: &u32| self.blocks.get(*number).map(|block| Record::decode(block.memory.bytes()).0);
        // A revision's records may start at the end of the block preceding the first block that starts with that
        // revision.
        let first_later =
            self.history.partition_point(|block| first(block).is_some_and(|record| record.mod_revision < start));
        let blocks = self.history.range(first_later.saturating_sub(1)..);
        blocks.flat_map(move |block| self.records(*block)).skip_while(move |(_, record)| record.mod_revision < start)
    }

    /// All records of a block, referenced or not.
    fn records(&self, block: u32) -> Records<'_> {
        let bytes = self.blocks.get(block).map_or(&[][..], |block| block.memory.bytes());
        Records { block, bytes, offset: 0 }
    }

    /// Whether no block is waiting to be cleaned.
    pub fn is_clean(&self) -> bool {
        self.sparse.is_empty()
    }

    /// The locations in the next block to clean. Move the referenced ones with [`Blocks::relocate`], then free the
    /// block with [`Blocks::cleaned`].
    pub fn to_clean(&self) -> Vec<RecordRef> {
        self.sparse.front().map_or_else(Vec::new, |block| self.records(*block).map(|(location, _)| location).collect())
    }

    /// Copies a version to a settled block.
    pub fn relocate(&mut self, location: RecordRef) -> RecordRef {
        let Some(Memory::Full(bytes)) = self.blocks.get(location.block).map(|block| &block.memory) else {
            return location;
        };
        let bytes = bytes.slice(location.offset as usize..);
        self.settle(&Record::decode(&bytes).0)
    }

    /// Frees the block whose versions have moved.
    pub fn cleaned(&mut self) {
        if let Some(block) = self.sparse.pop_front() {
            self.blocks.remove(block);
        }
    }
}

/// Iterator over a block's records.
struct Records<'a> {
    block: u32,
    bytes: &'a [u8],
    offset: usize,
}

impl<'a> Iterator for Records<'a> {
    type Item = (RecordRef, Record<'a>);
    fn next(&mut self) -> Option<Self::Item> {
        let rest = self.bytes.get(self.offset..).filter(|rest| !rest.is_empty())?;
        let (record, length) = Record::decode(rest);
        let location = RecordRef::new(self.block, self.offset);
        self.offset += length;
        Some((location, record))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(blocks: &mut Blocks, key: &str, revision: Revision) -> RecordRef {
        let key = key.as_bytes();
        blocks.push(&Record {
            key,
            value: &[b'v'; 40],
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: 0,
        })
    }

    fn revisions(blocks: &Blocks, start: Revision) -> Vec<Revision> {
        blocks.history_from(start).map(|(_, record)| record.mod_revision).collect()
    }

    #[test]
    fn the_history_is_read_from_any_revision_on() {
        let mut blocks = Blocks::with_block_bytes(256);
        let revision_of = |i: u64| i / 2;

        for i in 0..40 {
            push(&mut blocks, "key", revision_of(i));
        }

        for start in 0..=21 {
            let expected: Vec<_> = (0..40).map(revision_of).filter(|revision| *revision >= start).collect();
            assert_eq!(revisions(&blocks, start), expected, "from {start}");
        }
    }

    #[test]
    fn frees_released_records_and_relocates_the_rest() {
        let mut blocks = Blocks::with_block_bytes(1000);
        let locations: Vec<_> = (1..=100).map(|i| push(&mut blocks, &format!("k{i:03}"), i)).collect();
        let full = blocks.history.len();

        for (i, at) in locations.iter().enumerate() {
            let (oldest, record) = blocks.oldest().unwrap();
            assert_eq!((oldest, record.mod_revision), (*at, i as u64 + 1));
            blocks.pass();
            if i % 4 != 0 {
                blocks.release(*at);
            }
        }

        assert!(blocks.oldest().is_none() && revisions(&blocks, 0).len() < 20);
        assert_eq!(blocks.sparse.len(), full - 1, "all but the one that is still open");

        let mut relocated = Vec::new();
        while !blocks.is_clean() {
            for at in
                blocks.to_clean().into_iter().filter(|at| locations.iter().position(|p| p == at).unwrap() % 4 == 0)
            {
                relocated.push(blocks.relocate(at));
            }
            blocks.cleaned();
        }

        assert!(relocated.iter().enumerate().all(|(i, at)| blocks.key(*at) == format!("k{:03}", 4 * i + 1).as_bytes()));
    }

    #[test]
    fn large_record_gets_dedicated_block_in_order() {
        let mut blocks = Blocks::with_block_bytes(256);
        push(&mut blocks, "a", 1);
        let large = Record { value: &[1; 5000], ..Record::tombstone(b"b", 2) };
        let large = Record { version: 1, create_revision: 2, ..large };
        let at = blocks.push(&large);

        push(&mut blocks, "c", 3);
        assert_eq!(revisions(&blocks, 0), [1, 2, 3]);
        assert_eq!((blocks.get(at), at.offset), (large, 0));
        assert_eq!(blocks.pair(at, blocks.get(at)), large.to_pair());
    }
}
