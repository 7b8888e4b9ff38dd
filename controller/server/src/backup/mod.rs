//! Backups of a running cluster, and the server's part in restoring one and in recovering from lost quorum.

mod api;
mod create;
mod folder;
mod index;
mod recover_check;
pub mod restored;
mod scheduled;
mod status;

pub(crate) use api::handle;
pub use api::{ARCHIVE, BUCKET, NOW, RECOVER, STATUS};
pub(crate) use scheduled::run;
pub(crate) use status::{metrics, publish_status};
