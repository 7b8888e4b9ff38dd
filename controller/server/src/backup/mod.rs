//! Backups of a running cluster, and the server's part in restoring one and in recovering from lost quorum.

mod api;
mod budget;
mod create;
mod expire_snapshots;
mod folder;
mod incremental;
mod index;
mod node_job;
mod reader;
mod recover_check;
pub mod restored;
mod scheduled;
mod status;
mod worker;

pub(crate) use api::handle;
pub use api::{ARCHIVE, BUCKET, NOW, RECOVER, STATUS};
pub(crate) use scheduled::run;
pub(crate) use status::{metrics, publish_status};
