//! Files that pods have beside their images: volumes, what Skiff writes into them, and how much they may take.

pub mod atomic;
pub mod disk_usage;
pub mod files;
pub mod fs_group;
pub mod local_storage;
pub mod mount_options;
pub mod mount_points;
pub mod projection;
pub mod quota;
pub mod reclaim;
pub mod volumes;
