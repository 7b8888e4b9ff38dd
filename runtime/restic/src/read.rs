//! Reads the tree of a snapshot, and checks each blob against its hash.

use crate::nodes::{ROOT, to_entry};
use crate::repository::{Indexed, Repository};
use bytes::Bytes;
use ring::digest::{SHA256, digest};
use rustic_core::repofile::{BlobType, Node, SnapshotFile, SnapshotId};
use rustic_core::{DataId, RusticResult};
use skiff_tree::{Entry, Packer};
use std::io;
use std::path::Path;
use std::sync::mpsc;

/// The blobs of a large file that are fetched and decrypted at once.
const PARALLEL_BLOBS: usize = 8;
/// Above the depth that a backup accepts. It bounds the recursion.
const DEPTH_MAX: usize = 300;

impl Repository {
    /// Sends the tree of a snapshot.
    pub fn read(&self, id: &str, packer: &mut Packer) -> io::Result<()> {
        let id: SnapshotId = self.backend.result(id.parse())?;
        let mut reader = Reader { repository: self, index: self.load_index()? };

        let snapshot: SnapshotFile = self.backend.result(reader.index.get_file(&id))?;
        let root = reader.fetch(|index| index.node_from_path(snapshot.tree, Path::new(ROOT)))?;
        reader.visit(&root, Path::new(""), packer)
    }
}

struct Reader<'a> {
    repository: &'a Repository,
    index: Indexed,
}

impl Reader<'_> {
    /// Tries again with a new index, because a prune may have moved the blobs to other packs.
    fn fetch<T>(&mut self, read: impl Fn(&Indexed) -> RusticResult<T>) -> io::Result<T> {
        read(&self.index).or_else(|_| {
            self.index = self.repository.load_index()?;
            self.repository.backend.result(read(&self.index))
        })
    }

    fn visit(&mut self, node: &Node, path: &Path, packer: &mut Packer) -> io::Result<()> {
        let entry = to_entry(node, path);
        if packer.link(&entry)? {
            return Ok(());
        }

        packer.create(&entry)?;
        self.send_content(node.content.as_deref().unwrap_or_default(), &entry, packer)?;

        if let Some(subtree) = node.subtree {
            for child in self.fetch(|index| index.get_tree(&subtree))?.nodes {
                let child_path = path.join(child.name());
                if child_path.parent() != Some(path) || path.components().count() > DEPTH_MAX {
                    return Err(io::Error::other(format!("the snapshot has the invalid path {child_path:?}")));
                }
                self.visit(&child, &child_path, packer)?;
            }
        }
        packer.set_attributes(&entry)
    }

    fn send_content(&mut self, mut blobs: &[DataId], entry: &Entry, packer: &mut Packer) -> io::Result<()> {
        let mut offset = 0;
        let mut send = |bytes: Bytes| {
            let written = packer.write(&entry.path, offset, &bytes);
            offset += bytes.len() as u64;
            written
        };

        // A blob that could not be read ahead is read again on its own, which reports the error.
        while let Some((id, rest)) = blobs.split_first() {
            send(self.fetch(|index| read_blob(index, id))?)?;
            blobs = &rest[read_ahead(&self.index, rest, &mut send)?..];
        }

        if offset != entry.stat.size {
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
