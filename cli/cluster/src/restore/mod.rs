//! Reads backups, and restores parts of them into a running cluster.

pub mod coverage;
pub mod data;
pub mod data_dir;
pub mod folder_names;
pub mod live;
pub mod s3;
pub mod source;
pub mod unlisted;
