//! Snapshot files: the full state at one revision, written while the store keeps running.
//!
//! A file consists of records (see `record`): a header, chunks of pairs, and a final record with the pair count. The
//! writer pins a revision and reads a thousand keys at a time under a read lock, so it does not block the store;
//! sweeping is suspended meanwhile. The file is renamed into place only when it is complete and synced.

use crate::disk::files::Disk;
use crate::disk::record::{self, ReadResult};
use crate::machine::Machine;
use crate::sizes::Sizes;
use crate::types::{KeyValue, Revision};
use bytes::Bytes;
use parking_lot::RwLock;
use prost::Message as _;
use raft::eraftpb::{ConfState, SnapshotMetadata};
use skiff_proto::store as pb;
use std::io;
use std::sync::Arc;

pub const PREFIX: &str = "snap-";
const UNFINISHED: &str = "tmp-snap";
const FLUSH_BYTES: usize = 512 << 10;
const RECORD_BYTES: usize = 512 << 10;

#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("snapshot {file}: {source}")]
    Io { file: String, source: io::Error },
    #[error(
        "snapshot {file} is damaged: {problem}. Set this member's store aside (on a server: `skiff start-empty server`) and let it join again, or restore a backup if it has no peers (`skiff backup restore`)"
    )]
    Damaged { file: String, problem: String },
}

/// The name of the snapshot at a log index.
pub fn file_name(index: u64) -> String {
    format!("{PREFIX}{index:016x}")
}

/// The newest snapshot in the directory.
pub fn newest(disk: &dyn Disk) -> io::Result<Option<String>> {
    Ok(disk.list()?.into_iter().filter(|name| name.starts_with(PREFIX)).max())
}

/// The index in a snapshot's name.
pub fn index_of(name: &str) -> Option<u64> {
    u64::from_str_radix(name.strip_prefix(PREFIX)?, 16).ok()
}

/// Writes the current state to disk with `keys` keys per record, and returns its header.
pub fn write(
    disk: &dyn Disk,
    machine: &RwLock<Machine>,
    cluster_id: u64,
    keys: usize,
) -> io::Result<pb::SnapshotHeader> {
    let header = {
        let mut machine = machine.write();
        machine.kv.pin();
        machine.header(cluster_id)
    };

    let name = file_name(header.index);
    // An existing file is not rewritten, because other members may have received part of it.
    let exists = disk.list().map(|names| names.contains(&name));
    let written = match exists {
        Ok(false) => {
            write_pinned(disk, machine, &header, UNFINISHED, keys).and_then(|()| disk.rename(UNFINISHED, &name))
        }
        Ok(true) => Ok(()),
        Err(error) => Err(error),
    };

    machine.write().kv.unpin();
    if written.is_err() {
        // On a full disk, a partial snapshot must not use up space that is being freed.
        let _ = disk.remove(UNFINISHED);
    }
    written?;
    Ok(header)
}

/// Returns the records of a snapshot of the current state. They share their keys and values with the store.
pub fn capture(machine: &RwLock<Machine>, cluster_id: u64) -> (pb::SnapshotHeader, Vec<pb::SnapshotPairs>) {
    let header = {
        let mut machine = machine.write();
        machine.kv.pin();
        machine.header(cluster_id)
    };
    let records = records(machine, header.revision, Sizes::default().snapshot_keys).collect();
    machine.write().kv.unpin();
    (header, records)
}

/// Writes a state machine that is not shared.
pub fn write_owned(disk: &dyn Disk, machine: Machine, cluster_id: u64) -> io::Result<pb::SnapshotHeader> {
    write(disk, &RwLock::new(machine), cluster_id, Sizes::default().snapshot_keys)
}

fn write_pinned(
    disk: &dyn Disk,
    machine: &RwLock<Machine>,
    header: &pb::SnapshotHeader,
    name: &str,
    keys: usize,
) -> io::Result<()> {
    disk.remove(name)?;
    let mut buffer = Vec::with_capacity(FLUSH_BYTES * 2);
    record::push(&mut buffer, &header.encode_to_vec());

    for pairs in records(machine, header.revision, keys) {
        record::push(&mut buffer, &pairs.encode_to_vec());
        if buffer.len() >= FLUSH_BYTES && !pairs.last {
            disk.append(name, &buffer)?;
            // Incremental writeback. One large sync at the end would stall the log's syncs, and so would a sync per
            // chunk, which flushes the device cache and commits the journal.
            disk.write_out(name)?;
            buffer.clear();
        }
    }

    disk.append(name, &buffer)?;
    disk.sync(name)
}

/// The records after the header, read `keys` keys at a time from a pinned revision.
fn records(machine: &RwLock<Machine>, revision: Revision, keys: usize) -> impl Iterator<Item = pb::SnapshotPairs> {
    let mut next = Some(None::<Bytes>);
    let mut total = 0;
    let read = move || {
        let after = next.take()?;
        let (pairs, last) = machine.read().kv.chunk_after(after.as_ref(), keys, revision);
        total += pairs.len() as u64;
        next = last.map(Some);

        let record =
            |chunk: &[_]| pb::SnapshotPairs { pairs: chunk.iter().map(to_stored_pair).collect(), ..Default::default() };
        let end = next.is_none().then(|| pb::SnapshotPairs { pairs: Vec::new(), total, last: true });
        Some(pairs.chunk_by(fits_in_record()).map(record).chain(end).collect::<Vec<_>>())
    };
    std::iter::from_fn(read).flatten()
}

/// Groups pairs into records of bounded size, because a receiver resumes at record boundaries and reads one record at a
/// time.
fn fits_in_record() -> impl FnMut(&Arc<KeyValue>, &Arc<KeyValue>) -> bool {
    let mut bytes = 0;
    move |previous, _| {
        bytes += previous.key.len() + previous.value.len();
        let has_space = bytes < RECORD_BYTES;
        if !has_space {
            bytes = 0;
        }
        has_space
    }
}

fn to_stored_pair(kv: &Arc<KeyValue>) -> pb::StoredPair {
    pb::StoredPair {
        key: kv.key.clone(),
        value: kv.value.clone(),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
    }
}

/// Reads a snapshot back, checking every record and the count.
pub fn read(disk: &dyn Disk, file: &str) -> Result<(pb::SnapshotHeader, Vec<KeyValue>), SnapshotError> {
    let data = disk.read(file).map_err(|source| SnapshotError::Io { file: file.to_owned(), source })?;
    parse(&data.into()).map_err(|problem| SnapshotError::Damaged { file: file.to_owned(), problem })
}

/// Parses a snapshot's header and pairs, which share `data`. Bytes after the last record are ignored.
pub fn parse(data: &Bytes) -> Result<(pb::SnapshotHeader, Vec<KeyValue>), String> {
    let ReadResult::Record(payload, mut offset) = record::next(data, 0) else {
        return Err("no header at byte 0".into());
    };
    let header = pb::SnapshotHeader::decode(payload).map_err(|error| error.to_string())?;
    if header.format > crate::command::COMMAND_FORMAT {
        return Err(format!("its format {} is newer than this version of Skiff", header.format));
    }

    let mut pairs = Vec::new();
    loop {
        let ReadResult::Record(payload, next_offset) = record::next(data, offset) else {
            return Err(format!("bad record at byte {offset}"));
        };
        offset = next_offset;

        let chunk = pb::SnapshotPairs::decode(data.slice_ref(payload)).map_err(|error| error.to_string())?;
        pairs.extend(chunk.pairs.into_iter().map(|pair| KeyValue {
            key: pair.key,
            value: pair.value,
            create_revision: pair.create_revision,
            mod_revision: pair.mod_revision as Revision,
            version: pair.version,
            lease: pair.lease,
        }));

        if chunk.last {
            return if chunk.total == pairs.len() as u64 {
                Ok((header, pairs))
            } else {
                Err(format!("{} pairs where {} were written", pairs.len(), chunk.total))
            };
        }
    }
}

/// Converts a header to Raft's snapshot metadata.
pub fn metadata(header: &pb::SnapshotHeader) -> SnapshotMetadata {
    let conf_state = Some(ConfState::decode(&header.conf_state[..]).unwrap_or_default());
    SnapshotMetadata { index: header.index, term: header.term, conf_state }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::files::MemoryDisk;
    use crate::kv::Kv;
    use crate::types::{Op, Txn};

    #[test]
    fn snapshot_round_trips_and_rejects_damage() {
        let mut machine = Machine::new();
        for i in 0..2500 {
            let txn = Txn { success: vec![Op::put(format!("k{i}"), "v")], ..Default::default() };
            machine.kv.txn(&txn).unwrap();
        }

        machine.index = 77;
        let revision = machine.kv.revision();
        let hash = |kv: &Kv| {
            let mut hasher = crate::kv::sweep::Hasher::new(kv.compacted(), kv.revision());
            kv.chunk_after(None, usize::MAX, kv.revision()).0.iter().for_each(|p| hasher.feed(p));
            hasher.finish()
        };

        let before = hash(&machine.kv);
        let disk = MemoryDisk::default();
        let machine = RwLock::new(machine);
        write(&disk, &machine, 5, 1000).unwrap();
        let name = newest(&disk).unwrap().unwrap();
        let (header, pairs) = read(&disk, &name).unwrap();

        assert_eq!((header.index, header.cluster_id, pairs.len()), (77, 5, 2500));
        let restored = Machine::restore(header, pairs);
        assert_eq!((restored.kv.revision(), hash(&restored.kv)), (revision, before));

        let len = disk.read(&name).unwrap().len() as u64;
        disk.truncate(&name, len - 1).unwrap();
        assert!(matches!(read(&disk, &name), Err(SnapshotError::Damaged { .. })));
    }
}
