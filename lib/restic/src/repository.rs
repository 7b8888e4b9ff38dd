//! Creates, opens and prunes a repository.

use crate::backend::{Backend, Damage};
use crate::keys::Password;
use crate::rebuilt::Overlay;
use crate::storage::{CONFIG, KEYS, SNAPSHOTS, Storage, WHOLE_FILE, is_id};
use ring::digest::{SHA256, digest};
use rustic_core::repofile::{Chunker, ConfigFile};
use rustic_core::{
    Credentials, Id, IndexedFullStatus, KeyOptions, OpenStatus, RepairIndexOptions, RepositoryBackends,
    RepositoryOptions,
};
use std::io;
use std::sync::{Arc, OnceLock};

/// Chunks have a fixed size, because databases change their files in place, and because the library sets up its
/// content-defined chunker anew for each file.
const CHUNK_BYTES: usize = 512 << 10;
/// About six packs are in memory during a backup.
const DATA_PACK_BYTES: u32 = 4 << 20;
const TREE_PACK_BYTES: u32 = 1 << 20;
/// Unused, but `restic` requires an irreducible one.
const CHUNKER_POLYNOMIAL: u64 = 0x3d_a335_8b4d_c173;

pub(crate) type Indexed = rustic_core::Repository<IndexedFullStatus>;

/// A repository. After an error of its storage, every call fails.
pub struct Repository {
    storage: Arc<dyn Storage>,
    pub(crate) backend: Arc<Backend>,
    password: Password,
    rebuilt: OnceLock<Box<Repository>>,
}

impl Drop for Repository {
    fn drop(&mut self) {
        self.backend.close();
    }
}

impl Repository {
    pub fn new(storage: Arc<dyn Storage>, password: Password) -> Repository {
        Repository { backend: Backend::new(storage.clone()), storage, password, rebuilt: OnceLock::new() }
    }

    /// The same repository, with a new `config` and an index that matches its packs. Both are only in memory.
    pub(crate) fn rebuilt(&self) -> io::Result<&Repository> {
        if let Some(rebuilt) = self.rebuilt.get() {
            return Ok(rebuilt);
        }

        let rebuilt = Repository::new(Arc::new(Overlay::new(self.storage.clone())?), self.password.clone());
        rebuilt.prepare()?;
        Ok(self.rebuilt.get_or_init(|| Box::new(rebuilt)))
    }

    /// Whether reading had to do without the stored `config` or a part of the index.
    pub fn was_rebuilt(&self) -> bool {
        self.rebuilt.get().is_some()
    }

    pub(crate) fn without_errors(&self) -> Repository {
        Repository::new(self.storage.clone(), self.password.clone())
    }

    pub fn has_snapshot(&self, id: &str) -> io::Result<bool> {
        Ok(is_id(id) && self.storage.read(&format!("{SNAPSHOTS}/{id}"), WHOLE_FILE)?.is_some())
    }

    /// Whether the file `config` exists and cannot be decrypted. Without it, the next backup writes a new one.
    pub fn has_damaged_config(&self) -> io::Result<bool> {
        let (repository, credentials) = self.unopened()?;
        let is_damaged = repository.open(&credentials).is_err();
        self.backend.check()?;
        Ok(is_damaged && self.storage.read(CONFIG, WHOLE_FILE)?.is_some())
    }

    fn unopened(&self) -> io::Result<(rustic_core::Repository<()>, Credentials)> {
        let backends = RepositoryBackends::new(self.backend.clone(), None);
        let repository = rustic_core::Repository::new(&RepositoryOptions::default().no_cache(true), &backends);
        Ok((self.backend.result(repository)?, Credentials::Masterkey(self.password.master_key())))
    }

    pub(crate) fn open(&self) -> io::Result<rustic_core::Repository<OpenStatus>> {
        let (repository, credentials) = self.unopened()?;
        self.backend.intact(repository.open(&credentials), Damage::Config)
    }

    pub(crate) fn load_index(&self) -> io::Result<Indexed> {
        self.backend.intact(self.open()?.to_indexed(), Damage::Index)
    }

    /// Creates the repository, or makes its index match its packs. That finds the packs of an interrupted backup.
    pub(crate) fn prepare(&self) -> io::Result<()> {
        if self.storage.list(KEYS)?.is_empty() {
            let key_file = self.password.key_file()?;
            self.storage
                .write(&format!("{KEYS}/{}", hex::encode(digest(&SHA256, &key_file))), vec![key_file.into()])?;
        }
        if self.storage.read(CONFIG, WHOLE_FILE)?.is_none() {
            self.create()?;
        }
        self.backend.result(self.open()?.repair_index(&RepairIndexOptions::default(), false))
    }

    fn create(&self) -> io::Result<()> {
        let config = ConfigFile {
            chunker: Some(Chunker::FixedSize),
            chunk_size: Some(CHUNK_BYTES),
            compression: Some(1),
            datapack_size: Some(DATA_PACK_BYTES),
            datapack_growfactor: Some(0),
            treepack_size: Some(TREE_PACK_BYTES),
            treepack_growfactor: Some(0),
            ..ConfigFile::new(2, Id::random().into(), CHUNKER_POLYNOMIAL)
        };
        let (repository, credentials) = self.unopened()?;
        self.backend.result(repository.init_with_config(&credentials, &KeyOptions::default(), config).map(drop))
    }

    /// Deletes the packs that no snapshot needs. With `repack`, it also rewrites partly used ones, which needs space.
    #[cfg(feature = "write")]
    pub fn prune(&self, repack: bool) -> io::Result<()> {
        self.prepare()?;
        let repository = self.open()?;

        let max_repack = rustic_core::LimitOption::Percentage(if repack { 25 } else { 0 });
        let options =
            rustic_core::PruneOptions::default().instant_delete(true).fast_repack(true).max_repack(max_repack);
        let plan = self.backend.result(repository.prune_plan(&options))?;
        self.backend.result(repository.prune(&options, plan))
    }
}
