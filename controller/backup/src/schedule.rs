//! The settings of scheduled backups.

use crate::{Bucket, Contents, DiskThreshold, Recipient, Scope};
use jiff::SignedDuration;
use std::path::PathBuf;

/// Each server takes its own backups.
#[derive(Clone)]
pub struct Schedule {
    /// `None` disables scheduled backups.
    pub interval: Option<SignedDuration>,
    /// How many backups to keep.
    pub retention: usize,
    /// The time for the copy and the hooks of one volume. Zero means no limit.
    pub volume_timeout: std::time::Duration,
    pub dir: PathBuf,
    /// What goes into the file itself.
    pub contents: Contents,
    /// What goes into repositories, in the bucket if there is one.
    pub incremental: Contents,
    /// Not empty if there is a bucket.
    pub recipients: Vec<Recipient>,
    pub bucket: Option<Bucket>,
    /// `None` on a server without a node.
    pub disk_threshold: Option<DiskThreshold>,
}

impl Schedule {
    /// `is_dir_remote` is whether the backup folder is on a file server.
    pub fn scope(&self, is_dir_remote: bool) -> Scope {
        Scope {
            interval_seconds: self.interval.map_or(0, |interval| interval.as_secs()),
            has_volumes: self.contents.volumes || self.incremental.volumes,
            has_images: self.contents.images || self.incremental.images,
            is_remote: self.bucket.is_some() || is_dir_remote,
        }
    }
}
