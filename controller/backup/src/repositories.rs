//! The restic repositories beside the backups in a folder or a bucket.

use crate::bucket_storage::BucketStorage;
use crate::folder_storage::FolderStorage;
use crate::{Bucket, DiskThreshold, RepositoryFiles};
use anyhow::ensure;
use std::path::PathBuf;
use std::sync::Arc;

/// The folder of the repositories.
pub const REPOSITORIES: &str = "repositories";

pub enum Place {
    Folder { dir: PathBuf, threshold: Option<DiskThreshold> },
    Bucket(Box<Bucket>),
}

impl Place {
    /// Must be called within a runtime, and the result used outside of its tasks.
    pub fn repository(&self, path: &str) -> anyhow::Result<Arc<dyn RepositoryFiles>> {
        ensure!(path.split('/').all(|name| !matches!(name, "" | "." | "..")), "{path:?} is not a repository's path");
        let path = format!("{REPOSITORIES}/{path}");

        Ok(match self {
            Place::Folder { dir, threshold } => {
                Arc::new(FolderStorage { folder: dir.clone(), dir: dir.join(path), threshold: threshold.clone() })
            }
            Place::Bucket(bucket) => Arc::new(BucketStorage::new(bucket, &path)?),
        })
    }

    pub fn location(&self) -> String {
        match self {
            Place::Folder { dir, .. } => dir.display().to_string(),
            Place::Bucket(bucket) => bucket.url(),
        }
    }
}
