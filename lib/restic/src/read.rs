//! Reads the tree of a snapshot, and checks each blob against its hash.

use crate::backend::Damage;
use crate::nodes::{ROOT, to_entry};
use crate::repository::{Indexed, Repository};
use bytes::Bytes;
use ring::digest::{SHA256, digest};
use rustic_core::repofile::{BlobType, Node, SnapshotFile, SnapshotId};
use rustic_core::{DataId, RusticResult, TreeId};
use skiff_tree_format::entry::Entry;
use skiff_tree_format::limits::DEPTH_MAX;
use skiff_tree_format::packer::Packer;
use std::collections::{BTreeSet, HashSet, VecDeque};
use std::io;
use std::path::Path;
use std::sync::mpsc;

/// The blobs of a large file that are fetched and decrypted at once.
const PARALLEL_BLOBS: usize = 8;

impl Repository {
    /// Sends the tree of a snapshot. Damage to the repository is an error of the kind `InvalidData`.
    pub fn read(&self, id: &str, packer: &mut Packer) -> io::Result<()> {
        let id: SnapshotId = self.backend.result(id.parse())?;
        let mut reader = match self.load_index() {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Reader::new(self.rebuilt()?)?,
            index => Reader { repository: self, index: index?, may_rebuild: true },
        };

        let snapshot: SnapshotFile = self.backend.intact(reader.index.get_file(&id), Damage::Snapshot)?;
        let root = reader.fetch(|index| index.node_from_path(snapshot.tree, Path::new(ROOT)))?;
        reader.send_tree(&root, packer)
    }

    /// Selects the snapshots that are lost, or need a blob that no pack has. It reads no content of files.
    pub fn incomplete(&self, ids: &[&str]) -> io::Result<BTreeSet<String>> {
        let repository = self.rebuilt()?;
        let index = repository.load_index()?;
        let mut complete = HashSet::new();
        let mut incomplete = BTreeSet::new();

        for id in ids {
            match trees_of(&index, id, &complete) {
                Ok(trees) => complete.extend(trees),
                Err(error) => {
                    repository.backend.check()?;
                    tracing::debug!(snapshot = id, "the snapshot is incomplete: {}", error.display_log());
                    incomplete.insert((*id).to_owned());
                }
            }
        }
        Ok(incomplete)
    }
}

/// Lists the trees of a snapshot that are not known to be `complete`. Fails if the index lacks one of their blobs.
fn trees_of(index: &Indexed, id: &str, complete: &HashSet<TreeId>) -> RusticResult<HashSet<TreeId>> {
    let id: SnapshotId = id.parse()?;
    let snapshot: SnapshotFile = index.get_file(&id)?;
    let mut pending = vec![snapshot.tree];
    let mut seen = HashSet::new();

    while let Some(tree) = pending.pop() {
        if complete.contains(&tree) || !seen.insert(tree) {
            continue;
        }
        for node in index.get_tree(&tree)?.nodes {
            pending.extend(node.subtree);
            node.content.iter().flatten().try_for_each(|blob| index.get_index_entry(blob).map(drop))?;
        }
    }
    Ok(seen)
}

struct Reader<'a> {
    repository: &'a Repository,
    index: Indexed,
    may_rebuild: bool,
}

/// A file that is created, with the files below it that are still to be sent.
type Unfinished = (Entry, std::vec::IntoIter<Node>);

impl<'a> Reader<'a> {
    fn new(rebuilt: &'a Repository) -> io::Result<Reader<'a>> {
        Ok(Reader { repository: rebuilt, index: rebuilt.load_index()?, may_rebuild: false })
    }

    /// Tries again with a new index, because a prune may have moved the blobs to other packs, and then with a rebuilt
    /// one, because a file of the index may be lost.
    fn fetch<T>(&mut self, read: impl Fn(&Indexed) -> RusticResult<T>) -> io::Result<T> {
        let result = read(&self.index).or_else(|_| {
            self.index = self.repository.load_index()?;
            self.repository.backend.intact(read(&self.index), Damage::Data)
        });

        match result {
            Err(error) if error.kind() == io::ErrorKind::InvalidData && self.may_rebuild => {
                let repository = self.repository;
                *self = Reader::new(repository.rebuilt()?)?;
                self.repository.backend.intact(read(&self.index), Damage::Data)
            }
            result => result,
        }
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
