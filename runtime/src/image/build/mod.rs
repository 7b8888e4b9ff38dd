//! Creates images from files and directories.

pub(super) mod commit;
pub(super) mod compression;
pub(super) mod elf;
pub(super) mod from_files;
