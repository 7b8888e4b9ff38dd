//! Outgoing snapshot transfers: identifies the file, and protects it from removal while it is sent.
//!
//! Raft always names the newest snapshot, so a receiver with part of an older one starts over. A file is held only
//! during a transfer, so an unreachable peer costs no disk space.

use crate::disk::files::Disk;
use crate::snapshots::file as snapshot;
use crate::snapshots::incoming::{SnapshotId, SnapshotOffer};
use parking_lot::{Mutex, MutexGuard};
use raft::eraftpb::Message;
use std::collections::BTreeMap;
use std::io::{self, Read};

/// The snapshots being sent to other members.
#[derive(Default)]
pub struct SnapshotSender {
    /// Number of running transfers per file.
    transfer_counts: Mutex<BTreeMap<String, usize>>,
    /// Cached identity of the last offered file. A file name is never reused for other contents.
    cached: Mutex<Option<SnapshotId>>,
}

impl SnapshotSender {
    /// The files that must not be removed. None is added while the guard is held.
    pub fn files_in_transfer(&self) -> MutexGuard<'_, BTreeMap<String, usize>> {
        self.transfer_counts.lock()
    }

    /// Protects the snapshot at this index until the matching [`SnapshotSender::release`].
    pub fn hold(&self, index: u64) {
        *self.transfer_counts.lock().entry(snapshot::file_name(index)).or_default() += 1;
    }

    /// Releases a hold, and removes the file if it is unused and outdated.
    pub fn release(&self, disk: &dyn Disk, index: u64) -> io::Result<()> {
        let name = snapshot::file_name(index);
        let mut transfer_counts = self.transfer_counts.lock();
        if let Some(count) = transfer_counts.get_mut(&name) {
            *count -= 1;
        }
        transfer_counts.retain(|_, count| *count > 0);
        drop(transfer_counts);
        remove_outdated(disk, self)
    }

    /// Builds the offer for Raft's message. Reads the file once, unless it was offered before.
    pub fn offer(&self, disk: &dyn Disk, message: Message, cluster_id: u64) -> io::Result<SnapshotOffer> {
        let metadata = message.get_snapshot().get_metadata();
        let index = metadata.index;
        let term = metadata.term;
        let cached = (*self.cached.lock()).filter(|cached| (cached.index, cached.term) == (index, term));
        let identity = match cached {
            Some(cached) => cached,
            None => identify(disk, index, term)?,
        };

        // Raft may not know yet that a newer snapshot has replaced it.
        disk.size(&snapshot::file_name(index))?;
        *self.cached.lock() = Some(identity);
        Ok(SnapshotOffer { message, cluster_id, identity })
    }
}

fn identify(disk: &dyn Disk, index: u64, term: u64) -> io::Result<SnapshotId> {
    let mut file = disk.open_read(&snapshot::file_name(index))?;
    let mut buffer = vec![0; 64 << 10];
    let mut checksum = crc32fast::Hasher::new();
    let mut size = 0;

    loop {
        let bytes_read = file.read(&mut buffer)?;
        if bytes_read == 0 {
            return Ok(SnapshotId { index, term, size, sum: checksum.finalize() });
        }
        checksum.update(buffer.get(..bytes_read).unwrap_or_default());
        size += bytes_read as u64;
    }
}

/// Removes all snapshots except the newest and those being sent. Large files are truncated before removal, so an open
/// handle would not protect them.
pub fn remove_outdated(disk: &dyn Disk, sender: &SnapshotSender) -> io::Result<()> {
    let files_in_transfer = sender.files_in_transfer();
    let newest = snapshot::newest(disk)?;
    for name in disk.list()? {
        let is_removable = !files_in_transfer.contains_key(&name) || bug!("snapshot_removed_while_it_is_sent");
        if name.starts_with(snapshot::PREFIX) && Some(&name) != newest.as_ref() && is_removable {
            disk.remove(&name)?;
        }
    }
    Ok(())
}

/// Reads up to `bytes_max` bytes; fewer only at the end of the file.
pub fn read_chunk(file: &mut dyn Read, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut data = Vec::with_capacity(bytes_max);
    file.take(bytes_max as u64).read_to_end(&mut data)?;
    Ok(data)
}
