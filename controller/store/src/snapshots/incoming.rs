//! Resumable receipt and verification of a snapshot from another member.
//!
//! Received bytes go to `part-INDEX-TERM-SIZE-SUM`. The name identifies the exact file, since two members' files at one
//! index can differ in sweep progress. A partial file therefore survives a broken connection, another sender of the
//! same file, and a restart. There is one at a time, and it never exceeds the offered size. A crash may leave holes in
//! unsynced data, so one that this process did not write is first truncated to its valid records.
//!
//! A complete file is verified, renamed to `whole-...`, and only then passed to Raft. The disk writer gives it its
//! final name once Raft has accepted it, so a concurrent transfer cannot replace it.

use crate::disk::files::Disk;
use crate::disk::record;
use crate::snapshots::file as snapshot;
use prost::Message as _;
use raft::eraftpb::Message;
use skiff_proto::store as pb;
use std::io;

const PART: &str = "part";
const COMPLETE: &str = "whole";
/// Writeback interval, so that the final sync is short.
const WRITE_OUT_BYTES: u64 = 512 << 10;

/// Identifies the exact contents of a snapshot file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotId {
    pub index: u64,
    pub term: u64,
    pub size: u64,
    /// CRC-32 of the file.
    pub sum: u32,
}

impl SnapshotId {
    fn name(&self, kind: &str) -> String {
        format!("{kind}-{:016x}-{:x}-{:x}-{:08x}", self.index, self.term, self.size, self.sum)
    }

    /// Name of the partial file.
    pub fn part(&self) -> String {
        self.name(PART)
    }

    fn complete(&self) -> String {
        self.name(COMPLETE)
    }

    fn parse(name: &str, kind: &str) -> Option<SnapshotId> {
        let mut fields = name.strip_prefix(kind)?.strip_prefix('-')?.split('-');
        let mut next = || u64::from_str_radix(fields.next()?, 16).ok();
        let index = next()?;
        let term = next()?;
        let size = next()?;
        let sum = next()?;
        Some(SnapshotId { index, term, size, sum: sum.try_into().ok()? })
    }
}

/// A snapshot offered by another member.
#[derive(Clone, Debug)]
pub struct SnapshotOffer {
    /// The MsgSnapshot that is passed to Raft after the transfer.
    pub message: Message,
    pub cluster_id: u64,
    pub identity: SnapshotId,
}

impl SnapshotOffer {
    pub fn to_pb(&self) -> pb::SnapshotOffer {
        let SnapshotId { size, sum, .. } = self.identity;
        pb::SnapshotOffer { message: self.message.encode_to_vec().into(), cluster_id: self.cluster_id, size, sum }
    }

    pub fn from_pb(offer: &pb::SnapshotOffer) -> Result<SnapshotOffer, prost::DecodeError> {
        let message = Message::decode(&offer.message[..])?;
        let metadata = message.get_snapshot().get_metadata();
        let identity = SnapshotId { index: metadata.index, term: metadata.term, size: offer.size, sum: offer.sum };
        Ok(SnapshotOffer { message, cluster_id: offer.cluster_id, identity })
    }
}

/// The reason a transfer was rejected or aborted.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    #[error("this snapshot belongs to another cluster")]
    Cluster,
    #[error("a snapshot of a later term is being received here")]
    Older,
    #[error("another transfer replaced this one, or its snapshot is no longer needed")]
    Superseded,
    #[error("received {have} bytes of a snapshot that was offered as {offered}")]
    TooLarge { have: u64, offered: u64 },
    #[error(
        "the received snapshot at index {index} does not match the offer: {problem}. It is discarded and will be resent"
    )]
    Mismatch { index: u64, problem: String },
    #[error("storing the snapshot: {0}")]
    Io(#[from] io::Error),
}

/// The start of a transfer.
#[derive(Debug, PartialEq, Eq)]
pub enum TransferStart {
    /// Resume at byte `have`. The ticket identifies this transfer until another replaces it.
    Resume { ticket: u64, have: u64 },
    /// The snapshot is already complete or obsolete, so the message can go to Raft immediately.
    NotNeeded,
}

/// The one snapshot that is being received.
#[derive(Default)]
pub struct SnapshotReceiver {
    tickets: u64,
    current: Option<Transfer>,
    /// The partial file that was written entirely by this process.
    trusted: Option<SnapshotId>,
}

struct Transfer {
    ticket: u64,
    /// The sender's term.
    term: u64,
    identity: SnapshotId,
    have: u64,
    written_out: u64,
}

impl SnapshotReceiver {
    /// Starts a transfer and returns where to resume. It replaces a running one, unless that has a later term: a sender
    /// that starts again has abandoned its previous transfer, even if the receiver has not noticed.
    pub fn begin(
        &mut self,
        disk: &dyn Disk,
        offer: &SnapshotOffer,
        cluster_id: u64,
        applied: u64,
    ) -> Result<TransferStart, ReceiveError> {
        let offered_id = offer.identity;
        let term = offer.message.term;
        if offer.cluster_id != cluster_id {
            return Err(ReceiveError::Cluster);
        }
        if self.current.as_ref().is_some_and(|current| current.term > term) {
            return Err(ReceiveError::Older);
        }

        self.current = None;
        let names = disk.list()?;
        if offered_id.index <= applied || names.contains(&offered_id.complete()) {
            return Ok(TransferStart::NotNeeded);
        }

        // A complete file newer than the state may be waiting for Raft, so it is retained.
        for name in &names {
            let is_applied = SnapshotId::parse(name, COMPLETE).is_some_and(|complete| complete.index <= applied);
            let is_other_part = SnapshotId::parse(name, PART).is_some_and(|part| part != offered_id);
            if is_other_part && bug!("part_of_another_snapshot_continued") && disk.size(name)? <= offered_id.size {
                disk.rename(name, &offered_id.part())?;
                self.trusted = Some(offered_id);
            } else if is_applied || is_other_part {
                disk.remove(name)?;
            }
        }
        let have = self.resumable_bytes(disk, &offered_id)?;

        self.tickets += 1;
        self.trusted = Some(offered_id);
        self.current = Some(Transfer { ticket: self.tickets, term, identity: offered_id, have, written_out: have });
        Ok(TransferStart::Resume { ticket: self.tickets, have })
    }

    /// The number of reusable bytes of this exact snapshot.
    fn resumable_bytes(&self, disk: &dyn Disk, offered_id: &SnapshotId) -> io::Result<u64> {
        let name = offered_id.part();
        if !disk.list()?.contains(&name) {
            return Ok(0);
        }
        let size = disk.size(&name)?;
        if self.trusted == Some(*offered_id) || bug!("part_not_looked_at_after_a_crash") {
            return Ok(size.min(offered_id.size));
        }

        let mut file = disk.open_read(&name)?;
        let mut record = Vec::new();
        let mut valid_bytes = 0;
        while record::read_next(&mut *file, &mut record)? {
            valid_bytes += record.len() as u64;
        }

        if valid_bytes > offered_id.size {
            disk.remove(&name)?;
            return Ok(0);
        }
        if valid_bytes < size {
            disk.truncate(&name, valid_bytes)?;
        }
        Ok(valid_bytes)
    }

    fn transfer(&mut self, ticket: u64) -> Result<&mut Transfer, ReceiveError> {
        self.current.as_mut().filter(|current| current.ticket == ticket).ok_or(ReceiveError::Superseded)
    }

    /// Appends a chunk and returns the total received.
    pub fn take(&mut self, disk: &dyn Disk, ticket: u64, data: &[u8]) -> Result<u64, ReceiveError> {
        let current = self.transfer(ticket)?;
        let have = current.have + data.len() as u64;
        let offered = current.identity.size;
        if have > offered {
            self.discard(disk, ticket)?;
            return Err(ReceiveError::TooLarge { have, offered });
        }

        let name = current.identity.part();
        let mut written = disk.append(&name, data);
        if written.is_ok() && have - current.written_out >= WRITE_OUT_BYTES {
            current.written_out = have;
            written = disk.write_out(&name);
        }
        current.have = have;

        if let Err(error) = written {
            // It is unknown how much was written.
            self.trusted = None;
            self.current = None;
            return Err(error.into());
        }
        Ok(have)
    }

    /// Ends a transfer after a disconnect, retaining the partial file.
    pub fn leave(&mut self, ticket: u64) {
        self.current.take_if(|current| current.ticket == ticket);
    }

    /// Deletes the partial file, so the next transfer starts from zero.
    fn discard(&mut self, disk: &dyn Disk, ticket: u64) -> Result<(), ReceiveError> {
        let name = self.transfer(ticket)?.identity.part();
        self.trusted = None;
        self.current = None;
        Ok(disk.remove(&name)?)
    }

    /// Completes a transfer with the result of [`check_part`]. On success the message can go to Raft.
    pub fn finish(
        &mut self,
        disk: &dyn Disk,
        ticket: u64,
        checked: Result<(), ReceiveError>,
    ) -> Result<(), ReceiveError> {
        let identity = self.transfer(ticket)?.identity;
        if let Err(problem) = checked {
            self.discard(disk, ticket)?;
            return Err(problem);
        }

        self.trusted = None;
        self.current = None;
        Ok(disk.rename(&identity.part(), &identity.complete())?)
    }

    /// Deletes received snapshots up to `index`, which this member has passed.
    pub fn forget_until(&mut self, disk: &dyn Disk, index: u64) -> io::Result<()> {
        self.current.take_if(|current| current.identity.index <= index);
        for name in disk.list()? {
            if parse_received(&name).is_some_and(|snapshot| snapshot.index <= index) {
                disk.remove(&name)?;
            }
        }
        Ok(())
    }
}

fn parse_received(name: &str) -> Option<SnapshotId> {
    SnapshotId::parse(name, PART).or_else(|| SnapshotId::parse(name, COMPLETE))
}

/// At startup, deletes received snapshots that were never installed, except the newest if it is after `newest`, which
/// remains as a partial file.
pub fn sweep(disk: &dyn Disk, newest: Option<u64>) -> io::Result<()> {
    let mut snapshots: Vec<_> =
        disk.list()?.into_iter().filter_map(|name| Some((parse_received(&name)?, name))).collect();
    snapshots.sort();
    let retained = snapshots.pop_if(|(last, _)| newest.is_none_or(|newest| last.index > newest));

    for (_, name) in snapshots {
        disk.remove(&name)?;
    }
    match retained {
        Some((identity, name)) if name != identity.part() => disk.rename(&name, &identity.part()),
        _ => Ok(()),
    }
}

/// Removes files left by interrupted writers, except a partial newer snapshot. Call only at startup, because files
/// being written have the same names.
pub fn sweep_unfinished(disk: &dyn Disk) -> io::Result<()> {
    for name in disk.list()?.into_iter().filter(|name| name.starts_with("tmp-")) {
        disk.remove(&name)?;
    }
    let newest = snapshot::newest(disk)?;
    sweep(disk, newest.as_deref().and_then(snapshot::index_of))
}

/// Renames the received snapshot of this index and term to its final name.
pub fn install_received(disk: &dyn Disk, index: u64, term: u64) -> io::Result<()> {
    let is_match =
        |name: &String| SnapshotId::parse(name, COMPLETE).is_some_and(|id| (id.index, id.term) == (index, term));
    let received = disk.list()?.into_iter().find(is_match);
    let missing = || {
        let text =
            format!("the snapshot at index {index} of term {term} that Raft has accepted is not in the data directory");
        io::Error::new(io::ErrorKind::NotFound, text)
    };
    disk.rename(&received.ok_or_else(missing)?, &snapshot::file_name(index))
}

/// Syncs a fully received file and verifies it against the offer: valid records, a final record, cluster id, log
/// position and checksum. Reads it once, a record at a time.
pub fn check_part(disk: &dyn Disk, identity: &SnapshotId, cluster_id: u64) -> Result<(), ReceiveError> {
    disk.sync(&identity.part())?;
    if bug!("received_snapshot_not_checked") {
        return Ok(());
    }

    let mismatch = |problem: String| ReceiveError::Mismatch { index: identity.index, problem };
    let mut file = disk.open_read(&identity.part())?;
    let mut record = Vec::new();
    let mut checksum = crc32fast::Hasher::new();
    let mut offset = 0;
    let mut header = None;
    let mut last_record = Vec::new();
    while record::read_next(&mut *file, &mut record)? {
        checksum.update(&record);
        offset += record.len() as u64;
        if header.is_none() {
            let decoded = pb::SnapshotHeader::decode(record.get(record::HEADER..).unwrap_or_default());
            header = Some(decoded.map_err(|error| mismatch(error.to_string()))?);
        }
        std::mem::swap(&mut last_record, &mut record);
    }

    if !record.is_empty() {
        return Err(mismatch(format!("bad record at byte {offset}")));
    }
    let header = header.ok_or_else(|| mismatch("it has no header".into()))?;
    if header.cluster_id != cluster_id {
        return Err(ReceiveError::Cluster);
    }

    let has_final_record =
        pb::SnapshotPairs::decode(last_record.get(record::HEADER..).unwrap_or_default()).is_ok_and(|pairs| pairs.last);
    let actual = SnapshotId { index: header.index, term: header.term, size: offset, sum: checksum.finalize() };
    if actual == *identity && has_final_record {
        Ok(())
    } else {
        Err(mismatch(format!(
            "found {actual:?} (final record present: {has_final_record}), but {identity:?} was offered"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::files::MemoryDisk;
    use crate::machine::Machine;
    use crate::snapshots::outgoing::{SnapshotSender, read_chunk};
    use crate::types::{Op, Txn};
    use raft::eraftpb::{Snapshot, SnapshotMetadata};

    const CLUSTER: u64 = 5;

    /// A sender's disk with a snapshot at this index, and its offer.
    fn sender(index: u64, value: &'static str, term: u64) -> (MemoryDisk, SnapshotOffer) {
        let mut machine = Machine::new();
        for i in 0..50 {
            let txn = Txn { success: vec![Op::put(format!("k{i}"), value)], ..Default::default() };
            machine.kv.txn(&txn).unwrap();
        }

        (machine.index, machine.term) = (index, 3);
        let disk = MemoryDisk::default();
        snapshot::write(&disk, &parking_lot::RwLock::new(machine), CLUSTER, 4).unwrap();
        let metadata = Some(SnapshotMetadata { index, term: 3, ..Default::default() });
        let snapshot = Some(Snapshot { metadata, ..Default::default() });
        let message = Message { term, snapshot, ..Default::default() };
        let offer = SnapshotSender::default().offer(&disk, message, CLUSTER).unwrap();
        (disk, offer)
    }

    fn bytes(disk: &MemoryDisk, offer: &SnapshotOffer, from: u64, count: usize) -> Vec<u8> {
        let mut file = disk.open_read_at(&snapshot::file_name(offer.identity.index), from).unwrap();
        read_chunk(&mut *file, count).unwrap()
    }

    fn begin(incoming: &mut SnapshotReceiver, disk: &MemoryDisk, offer: &SnapshotOffer) -> (u64, u64) {
        match incoming.begin(disk, offer, CLUSTER, 0) {
            Ok(TransferStart::Resume { ticket, have }) => (ticket, have),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn resumes_and_installs_only_the_offered_snapshot() {
        let (source, offer) = sender(77, "value", 9);
        for first in [0, 1, 100, offer.identity.size as usize - 1, offer.identity.size as usize] {
            for restart in [false, true] {
                let disk = MemoryDisk::default();
                let mut incoming = SnapshotReceiver::default();
                let (ticket, have) = begin(&mut incoming, &disk, &offer);
                assert_eq!(have, 0);
                if first > 0 {
                    incoming.take(&disk, ticket, &bytes(&source, &offer, 0, first)).unwrap();
                }
                if restart {
                    incoming = SnapshotReceiver::default();
                    sweep(&disk, Some(76)).unwrap();
                }
                let (new_ticket, have) = begin(&mut incoming, &disk, &offer);
                assert!(have <= first as u64 && (restart || have == first as u64), "{first} {restart}: {have}");
                assert!(restart || matches!(incoming.take(&disk, ticket, b"late"), Err(ReceiveError::Superseded)));
                incoming.take(&disk, new_ticket, &bytes(&source, &offer, have, 1 << 20)).unwrap();
                let checked = check_part(&disk, &offer.identity, CLUSTER);
                incoming.finish(&disk, new_ticket, checked).unwrap();
                assert_eq!(incoming.begin(&disk, &offer, CLUSTER, 0).unwrap(), TransferStart::NotNeeded);
                install_received(&disk, 77, 3).unwrap();
                let name = snapshot::file_name(77);
                assert_eq!(disk.read(&name).unwrap(), source.read(&name).unwrap());
                assert_eq!(disk.list().unwrap(), [name]);
            }
        }
    }

    #[test]
    fn mismatched_partial_file_is_restarted() {
        let (source, offer) = sender(77, "value", 9);
        let check = |other: SnapshotOffer, expected: &str| {
            let disk = MemoryDisk::default();
            let mut incoming = SnapshotReceiver::default();
            let (ticket, _) = begin(&mut incoming, &disk, &offer);
            incoming.take(&disk, ticket, &bytes(&source, &offer, 0, 200)).unwrap();
            let outcome = match incoming.begin(&disk, &other, CLUSTER, 70) {
                Ok(TransferStart::Resume { have, .. }) => format!("from {have}, {} files", disk.list().unwrap().len()),
                Ok(TransferStart::NotNeeded) => "needless".to_owned(),
                Err(error) => format!("{error:?}"),
            };

            assert_eq!(outcome, expected);
        };

        check(offer.clone(), "from 200, 1 files");
        check(sender(78, "value", 9).1, "from 0, 0 files");
        check(sender(77, "other", 9).1, "from 0, 0 files");
        check(sender(70, "value", 9).1, "needless");
        check(sender(77, "value", 8).1, "Older");
        check(sender(77, "value", 10).1, "from 200, 1 files");
        check(SnapshotOffer { cluster_id: 6, ..offer.clone() }, "Cluster");
    }

    #[test]
    fn discards_snapshot_with_any_corrupt_byte() {
        let (source, offer) = sender(77, "value", 9);
        let size = offer.identity.size as usize;

        for offset in (0..size).step_by(7) {
            let disk = MemoryDisk::default();
            let mut incoming = SnapshotReceiver::default();
            let (ticket, _) = begin(&mut incoming, &disk, &offer);
            let mut data = bytes(&source, &offer, 0, size);
            data[offset] ^= 1;
            incoming.take(&disk, ticket, &data).unwrap();
            let checked = check_part(&disk, &offer.identity, CLUSTER);

            assert!(
                matches!(incoming.finish(&disk, ticket, checked), Err(ReceiveError::Mismatch { .. })),
                "byte {offset}"
            );
            assert_eq!(begin(&mut incoming, &disk, &offer).1, 0);
        }

        let disk = MemoryDisk::default();
        let mut incoming = SnapshotReceiver::default();
        let (ticket, _) = begin(&mut incoming, &disk, &offer);
        let oversized = vec![0; size + 1];

        assert!(matches!(incoming.take(&disk, ticket, &oversized), Err(ReceiveError::TooLarge { .. })));
        assert!(disk.list().unwrap().is_empty());
    }

    #[test]
    fn snapshot_being_sent_is_retained_until_released() {
        let (disk, _) = sender(77, "value", 9);
        let snapshot_sender = SnapshotSender::default();
        snapshot_sender.hold(77);
        snapshot_sender.hold(77);
        disk.append(&snapshot::file_name(78), b"newer").unwrap();
        let file_count = || disk.list().unwrap().len();

        crate::snapshots::outgoing::remove_outdated(&disk, &snapshot_sender).unwrap();
        snapshot_sender.release(&disk, 77).unwrap();
        assert_eq!(file_count(), 2);

        snapshot_sender.release(&disk, 77).unwrap();
        assert_eq!(file_count(), 1);
    }

    #[test]
    fn startup_retains_newest_useful_partial_file() {
        let part = |index| SnapshotId { index, term: 3, size: 9, sum: 1 };
        let check = |newest, expected: &[String]| {
            let disk = MemoryDisk::default();
            for name in [part(5).part(), part(7).part(), part(8).complete()] {
                disk.append(&name, b"x").unwrap();
            }
            sweep(&disk, newest).unwrap();
            assert_eq!(disk.list().unwrap(), expected);
        };

        check(None, &[part(8).part()]);
        check(Some(7), &[part(8).part()]);
        check(Some(8), &[]);
    }
}
