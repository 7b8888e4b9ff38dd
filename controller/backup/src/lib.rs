//! Backup files and the places that keep them.
//!
//! A backup is a gzip-compressed tar archive, optionally inside age encryption. The server decides what goes into it,
//! and the CLI restores it.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod archive;
mod bucket;
mod download;
mod format;
mod keys;
mod retention;
mod schedule;
mod sparing;
mod stored;

pub use archive::{Backup, Writer, read};
pub use bucket::{Bucket, BucketOptions};
pub use format::{BLOBS, Contents, FORMAT, Manifest, SERVER_FILES, SNAPSHOT, Summary, Volume, VolumeCopy};
pub use keys::{Identities, Recipient, encrypt, generate_identity};
pub use retention::{Held, Inventories, Inventory, Protected};
pub use schedule::{ClusterStatus, Schedule, ServerStatus};
pub use sparing::{DiskThreshold, SparingFile};
pub use stored::{NewFile, Series, Stored, list_folder};
