//! The images on this machine's disk: blobs, unpacked layers, their index, and the space that they may use.

pub(super) mod closure_cache;
pub(super) mod content;
pub(super) mod copy_up;
pub(super) mod disk_space;
pub(super) mod index;
pub(super) mod packed;
pub(super) mod unpacked_only;
pub(super) mod upload;
