//! A node that runs short of memory, disk or process ids: what it says of that, what it throws away, and which pods it ends.
//!
//! ```text
//!   signals     /proc and file systems ─► what is left of each resource
//!   thresholds  what is left ─► what there is too little of
//!   soft        what there was too little of for long enough
//!   conditions  that, and the time ─► what the node says of itself, and whom it takes in
//!   unused      images and logs that nobody needs any more
//!   usage       what each pod has of a resource
//!   ranking     usage ─► who goes, and with which words
//!   watcher     looks, and carries it out
//!   excess      who runs against a limit of its own, in events
//!   shutdown    a machine that goes down ends all its pods
//! ```
//!
//! Signals, thresholds, ranking and words are the kubelet's (Kubernetes documentation, "Node-pressure Eviction").

pub mod conditions;
pub mod config;
pub mod excess;
pub mod ranking;
pub mod reserved;
pub mod shutdown;
pub mod signals;
pub mod soft;
pub mod thresholds;
pub mod unused;
pub mod usage;
pub mod watcher;
