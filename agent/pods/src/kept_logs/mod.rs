//! The logs of deleted pods and of containers' earlier runs, and the reader that merges them with the current ones.
//!
//! ```text
//!   store    moves log files to NAMESPACE/UID/CONTAINER/ATTEMPT.log, and deletes them by age, size and disk pressure
//!   budget   the order of deletion
//!   run      the lines of one run of a container
//!   reader   selects pods, and merges their runs by time
//! ```
//!
//! The files leave `/var/log/pods` when the kubelet would delete them, so collectors see what they see on a kubelet.

mod budget;
mod reader;
mod run;
pub mod store;

pub use reader::MergedLogs;
pub use store::KeptLogs;
