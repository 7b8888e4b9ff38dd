//! The files of a running pod: projected volumes, `/etc` files, mount points and usage limits.

pub mod atomic;
pub mod disk_usage;
pub mod etc_files;
pub mod exposed;
pub mod fs_group;
pub mod kept_files;
pub mod layer_data;
pub mod local_storage;
pub mod mount_points;
pub mod projection;
pub mod quota;
