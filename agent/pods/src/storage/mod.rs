//! Pod storage: volumes, projected files and usage limits.

pub mod atomic;
pub mod disk_usage;
pub mod etc_files;
pub mod exposed;
mod folder_disks;
pub mod folders;
pub mod fs_group;
pub mod kept_layers;
pub mod local_storage;
pub mod local_volumes;
pub mod mount_options;
pub mod mount_points;
pub mod move_record;
pub mod moves;
pub mod projection;
pub mod quota;
pub mod reclaim;
pub mod restores;
pub mod space;
pub mod trash;
pub mod var_log;
pub mod volumes;
