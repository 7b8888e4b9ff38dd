//! Finds what fills the node's disks, and keeps a volume from taking all of one.
//!
//! An eviction frees nothing if a volume fills the disk, and most disks have no project quotas to limit it. So the node
//! stops the pods that write to that volume until the disk has room. A fast writer fills the disk before that, which is
//! why the node holds a reserve that it gives to the other programs afterwards.
//!
//! ```text
//!   survey    walks the files of pods, volumes and folders
//!   growth    surveys ─► what has grown, and whether to stop its pods
//!   reserve   a file that holds space back
//!   guard     the loop
//!   usage     everything in the memory and on the disks, for `skiff usage`
//! ```

mod growth;
pub mod guard;
mod reserve;
mod survey;
pub mod usage;
