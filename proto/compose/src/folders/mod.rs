//! The folders of nodes in which Compose projects keep data, and the messages about them.
//!
//! A folder is known only from a pod that passed admission and mounts it for writing. The project's record is never
//! read, because a tenant can write it without the right to mount what it names.

mod folder;
mod mounts;

pub use folder::{Action, Folder, Request, Response, State, is_id, overlaps};
pub use mounts::{
    COPIES, ContainerMount, Mount, NO_BACKUP, NODE_VOLUMES, USED_FOLDERS, USED_PATHS, container_mounts, is_excluded,
    is_system_path, may_hold_data, names_folder, service_of, written_by,
};
