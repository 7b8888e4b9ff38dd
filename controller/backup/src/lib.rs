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
mod disk;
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
mod store_snapshot;
mod stored;
mod timed_client;
mod tracking;
mod transport;

pub use archive::{Backup, Writer, read, read_entry};
pub use bucket::{Bucket, BucketOptions};
pub use census::Census;
pub use coverage::{same_machine_gap, schedule_gaps, scope_gaps};
pub use disk::is_on_file_server;
pub use format::{BLOBS, Manifest, PASSWORDS, SERVER_FILES, SNAPSHOT, Snapshot, Summary, Volume, VolumeCopy};
pub use keys::{Identities, Recipient, encrypt, generate_identity};
pub use read_back::{CheckedStorage, Digesting, ReadBack, digest_of};
pub use repositories::{Place, REPOSITORIES};
pub use repository_files::RepositoryFiles;
pub use retention::{Held, Inventories, Inventory, Protected};
pub use schedule::{Schedule, next_and_deadline};
pub use skiff_routes::backup::{Contents, Stored};
pub use sparing::{DiskThreshold, SparingFile, is_nearly_full};
pub use store_snapshot::StoreSnapshot;
pub use stored::{NewFile, Series, list_folder};
pub use tracking::{Sighting, Tracked, track};
