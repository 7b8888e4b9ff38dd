//! Backup files and the places that keep them.
//!
//! A backup is a gzip-compressed tar archive, optionally inside age encryption. The server decides what goes into it,
//! and the CLI restores it. An incremental backup names snapshots in restic repositories, and has their passwords.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod archive;
mod bucket;
mod bucket_storage;
#[cfg(test)]
mod bucket_tests;
mod census;
mod coverage;
mod download;
mod folder_storage;
mod format;
mod keys;
mod read_back;
mod rejection;
mod repositories;
mod repository_files;
mod retention;
mod retry;
mod schedule;
mod sparing;
mod status;
mod stored;
mod tracking;
mod transport;

pub use archive::{Backup, Writer, read, read_entry};
pub use bucket::{Bucket, BucketOptions};
pub use census::Census;
pub use coverage::{REPLACE_NODE, same_machine_gap};
pub use format::{BLOBS, Contents, Manifest, PASSWORDS, SERVER_FILES, SNAPSHOT, Snapshot, Summary, Volume, VolumeCopy};
pub use keys::{Identities, Recipient, encrypt, generate_identity};
pub use read_back::{CheckedStorage, Digesting, ReadBack, digest_of};
pub use repositories::{Place, REPOSITORIES};
pub use repository_files::RepositoryFiles;
pub use retention::{Held, Inventories, Inventory, Protected};
pub use schedule::{Schedule, next_and_deadline};
pub use sparing::{DiskThreshold, SparingFile};
pub use status::{
    ClusterStatus, Copies, DataItem, Export, Failure, GoodCopy, IMAGES, Loss, OBJECTS, Scope, ServerStatus,
};
pub use stored::{NewFile, Series, Stored, is_on_file_server, list_folder};
pub use tracking::{Sighting, Tracked, track};
