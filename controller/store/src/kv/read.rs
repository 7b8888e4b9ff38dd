//! Range reads at any uncompacted revision, and transaction comparisons.

use super::Kv;
use super::blocks::{Blocks, RecordRef};
use super::record::Record;
use crate::error::Error;
use crate::types::*;
use bytes::Bytes;

impl Kv {
    /// The versions of each key within a range, in order of key.
    fn walk<'a>(&'a self, range: &KeyRange) -> Walk<'a, impl Iterator<Item = &'a [RecordRef]> + use<'a>> {
        if range.is_single() {
            return Walk::One(Some(self.index.get(&self.blocks, &range.start)));
        }
        let end = (range.end[..] != [0]).then_some(&range.end[..]);
        Walk::Many(self.index.range(&self.blocks, &range.start, end))
    }

    /// The pairs of a range as of `revision`.
    pub(super) fn read<'a>(
        &'a self,
        range: &KeyRange,
        revision: Revision,
    ) -> impl Iterator<Item = (RecordRef, Record<'a>)> + use<'a> {
        self.walk(range).filter_map(move |versions| newest(&self.blocks, versions, revision))
    }

    /// Whether `revision` (0 = the latest) can be read.
    pub(super) fn check_revision(&self, revision: Revision) -> Result<(), Error> {
        match revision {
            0 => Ok(()),
            requested if requested > self.revision => Err(Error::Future { requested, current: self.revision }),
            requested if requested < self.compacted => Err(Error::Compacted { requested, oldest: self.compacted }),
            _ => Ok(()),
        }
    }

    /// Performs a range read. Fails for a compacted or future revision.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        self.check_revision(request.revision)?;
        Ok(self.range_unchecked(request))
    }

    /// The pairs of the given keys at one revision (0 = the latest), in the given order. Missing keys are omitted.
    pub fn pairs<'k>(
        &self,
        keys: impl IntoIterator<Item = &'k [u8]>,
        revision: Revision,
    ) -> Result<Vec<KeyValue>, Error> {
        self.check_revision(revision)?;
        let read_revision = if revision == 0 { Revision::MAX } else { revision };
        let pair = |key: &[u8]| {
            let version = newest(&self.blocks, self.index.get(&self.blocks, key), read_revision);
            version.map(|(location, record)| self.blocks.pair(location, record))
        };
        Ok(keys.into_iter().filter_map(pair).collect())
    }

    /// A read at a revision that was checked, or the latest: inside a transaction that includes the writes so far.
    pub(super) fn range_unchecked(&self, request: &RangeRequest) -> RangeResponse {
        let revision = if request.revision == 0 { Revision::MAX } else { request.revision };
        let mut response = RangeResponse { revision: self.revision, ..Default::default() };
        let pairs = self.read(&request.range, revision);
        if request.count_only {
            response.count = pairs.count();
            return response;
        }

        let is_key_order = request.sort == SortTarget::Key && !request.descending;
        // In ascending key order the limit can be applied while scanning; otherwise all pairs must be sorted first.
        let limit = if is_key_order && request.limit > 0 { request.limit } else { usize::MAX };

        for (location, record) in pairs {
            response.count += 1;
            if !request.bounds.admit(record.create_revision, record.mod_revision) {
                continue;
            }
            if response.kvs.len() == limit {
                response.more = true;
                continue;
            }
            response.kvs.push(self.blocks.pair(location, record));
        }

        if !is_key_order {
            sort(&mut response.kvs, request.sort, request.descending);
            if request.limit > 0 && response.kvs.len() > request.limit {
                response.kvs.truncate(request.limit);
                response.more = true;
            }
        }

        if request.keys_only {
            for kv in &mut response.kvs {
                kv.value = Bytes::new();
            }
        }
        response
    }

    /// Whether a comparison holds; with a range, for every key in it. A missing key compares as all zeros.
    pub(super) fn holds(&self, compare: &Compare) -> bool {
        let mut has_keys = false;
        let all_hold = self.read(&compare.range, Revision::MAX).all(|(_, record)| {
            has_keys = true;
            evaluate_compare(compare, Some(&record))
        });
        if has_keys { all_hold } else { evaluate_compare(compare, None) }
    }
}

/// Of a key's versions, oldest first, the one that was current at `revision`.
fn newest<'a>(blocks: &'a Blocks, versions: &[RecordRef], revision: Revision) -> Option<(RecordRef, Record<'a>)> {
    let mut newest_first = versions.iter().rev().map(|location| (*location, blocks.get(*location)));
    newest_first.find(|(_, record)| record.mod_revision <= revision).filter(|(_, record)| !record.is_tombstone())
}

/// Iterates over the versions of a single key or of a range, without boxing.
enum Walk<'a, I> {
    One(Option<&'a [RecordRef]>),
    Many(I),
}

impl<'a, I: Iterator<Item = &'a [RecordRef]>> Iterator for Walk<'a, I> {
    type Item = &'a [RecordRef];
    fn next(&mut self) -> Option<&'a [RecordRef]> {
        match self {
            Walk::One(versions) => versions.take(),
            Walk::Many(walk) => walk.next(),
        }
    }
}

fn sort(kvs: &mut [KeyValue], target: SortTarget, is_descending: bool) {
    match target {
        SortTarget::Key => kvs.sort_by(|a, b| a.key.cmp(&b.key)),
        SortTarget::Version => kvs.sort_by_key(|kv| kv.version),
        SortTarget::CreateRevision => kvs.sort_by_key(|kv| kv.create_revision),
        SortTarget::ModRevision => kvs.sort_by_key(|kv| kv.mod_revision),
        SortTarget::Value => kvs.sort_by(|a, b| a.value.cmp(&b.value)),
    }
    if is_descending {
        kvs.reverse();
    }
}

fn evaluate_compare(compare: &Compare, kv: Option<&Record>) -> bool {
    fn cmp<T: Ord + ?Sized>(op: CompareOp, left: &T, right: &T) -> bool {
        match op {
            CompareOp::Equal => left == right,
            CompareOp::NotEqual => left != right,
            CompareOp::Greater => left > right,
            CompareOp::Less => left < right,
        }
    }
    let op = compare.op;
    match &compare.target {
        CompareTarget::Version(expected) => cmp(op, &kv.map_or(0, |record| record.version), expected),
        CompareTarget::CreateRevision(expected) => cmp(op, &kv.map_or(0, |record| record.create_revision), expected),
        CompareTarget::ModRevision(expected) => cmp(op, &kv.map_or(0, |record| record.mod_revision), expected),
        CompareTarget::Lease(expected) => cmp(op, &kv.map_or(0, |record| record.lease), expected),
        CompareTarget::Value(expected) => kv.is_some_and(|record| cmp(op, record.value, &expected[..])),
    }
}
