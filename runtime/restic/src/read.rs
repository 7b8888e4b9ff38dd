//! Reads the tree of a snapshot, and checks each blob against its hash.

use crate::backend::Damage;
use crate::nodes::{ROOT, to_entry};
use crate::repository::{Indexed, Repository};
use bytes::Bytes;
use ring::digest::{SHA256, digest};
use rustic_core::repofile::{BlobType, Node, SnapshotFile, SnapshotId};
use rustic_core::{DataId, RusticResult};
use skiff_tree::{DEPTH_MAX, Entry, Packer};
use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::mpsc;

/// The blobs of a large file that are fetched and decrypted at once.
const PARALLEL_BLOBS: usize = 8;

impl Repository {
    /// Sends the tree of a snapshot. Damage to the repository is an error of the kind `InvalidData`.
    pub fn read(&self, id: &str, packer: &mut Packer) -> io::Result<()> {
        let id: SnapshotId = self.backend.result(id.parse())?;
        let mut reader = Reader { repository: self, index: self.load_index()? };

        let snapshot: SnapshotFile = self.backend.intact(reader.index.get_file(&id), Damage::Snapshot)?;
        let root = reader.fetch(|index| index.node_from_path(snapshot.tree, Path::new(ROOT)))?;
        reader.send_tree(&root, packer)
    }
}

struct Reader<'a> {
    repository: &'a Repository,
    index: Indexed,
}

/// A file that is created, with the files below it that are still to be sent.
type Unfinished = (Entry, std::vec::IntoIter<Node>);

impl Reader<'_> {
    /// Tries again with a new index, because a prune may have moved the blobs to other packs.
    fn fetch<T>(&mut self, read: impl Fn(&Indexed) -> RusticResult<T>) -> io::Result<T> {
        read(&self.index).or_else(|_| {
            self.index = self.repository.load_index()?;
            self.repository.backend.intact(read(&self.index), Damage::Data)
        })
    }

    fn send_tree(&mut self, root: &Node, packer: &mut Packer) -> io::Result<()> {
        let mut levels = Vec::from_iter(self.create(root, Path::new(""), packer)?);

        while let Some((entry, children)) = levels.last_mut() {
            let Some(child) = children.next() else {
                packer.set_attributes(entry)?;
                levels.pop();
                continue;
            };

            let path = entry.path.join(child.name());
            if path.parent() != Some(&entry.path) || levels.len() > DEPTH_MAX {
                return Err(io::Error::other(format!("the snapshot has the invalid path {path:?}")));
            }
            levels.extend(self.create(&child, &path, packer)?);
        }
        Ok(())
    }

    /// Returns `None` for a further hard link, which is complete.
    fn create(&mut self, node: &Node, path: &Path, packer: &mut Packer) -> io::Result<Option<Unfinished>> {
        let entry = to_entry(node, path)?;
        if packer.link(&entry)? {
            return Ok(None);
        }

        packer.create(&entry)?;
        self.send_content(node.content.as_deref().unwrap_or_default(), &entry, packer)?;

        let tree = node.subtree.map(|subtree| self.fetch(|index| index.get_tree(&subtree))).transpose()?;
        Ok(Some((entry, tree.map(|tree| tree.nodes).unwrap_or_default().into_iter())))
    }

    fn send_content(&mut self, mut blobs: &[DataId], entry: &Entry, packer: &mut Packer) -> io::Result<()> {
        let mut extents: VecDeque<_> = entry.extents().collect();
        let mut send = |mut bytes: Bytes| {
            while !bytes.is_empty() {
                let too_long = || io::Error::other(format!("the snapshot has too much content for {:?}", entry.path));
                let extent = extents.pop_front().ok_or_else(too_long)?;
                let end = extent.end.min(extent.start + bytes.len() as u64);

                packer.write(&entry.path, extent.start, &bytes.split_to((end - extent.start) as usize))?;
                if end < extent.end {
                    extents.push_front(end..extent.end);
                }
            }
            io::Result::Ok(())
        };

        // A blob that could not be read ahead is read again on its own, which reports the error.
        while let Some((id, rest)) = blobs.split_first() {
            send(self.fetch(|index| read_blob(index, id))?)?;
            blobs = &rest[read_ahead(&self.index, rest, &mut send)?..];
        }

        if !extents.is_empty() {
            return Err(io::Error::other(format!("the snapshot lacks a part of {:?}", entry.path)));
        }
        Ok(())
    }
}

/// Reads blobs on several threads, and sends them in order up to the first that fails. Returns their number.
fn read_ahead(index: &Indexed, ids: &[DataId], send: &mut dyn FnMut(Bytes) -> io::Result<()>) -> io::Result<usize> {
    std::thread::scope(|scope| {
        let start = |first| {
            let (sender, receiver) = mpsc::sync_channel(0);
            let mut share = ids.iter().skip(first).step_by(PARALLEL_BLOBS);
            scope.spawn(move || share.all(|id| sender.send(read_blob(index, id)).is_ok()));
            receiver
        };
        let receivers: Vec<_> = (0..ids.len().min(PARALLEL_BLOBS)).map(start).collect();

        let mut blobs = receivers.iter().cycle().map_while(|receiver| receiver.recv().ok()?.ok());
        blobs.try_fold(0, |count, bytes| send(bytes).map(|()| count + 1))
    })
}

fn read_blob(index: &Indexed, id: &DataId) -> RusticResult<Bytes> {
    let id = id.to_hex();
    let bytes = index.cat_blob(BlobType::Data, &id)?;
    if hex::encode(digest(&SHA256, &bytes)) != id.as_str() {
        let message = format!("the blob {} is corrupt", id.as_str());
        return Err(rustic_core::RusticError::new(rustic_core::ErrorKind::Verification, message));
    }
    Ok(bytes)
}
