//! Runtime client used by the agent: handles for the runtime, its pods and their I/O streams.

mod connection;
mod host_hooks;
mod launcher;
mod limiter;
mod pod;
mod qos_classes;
mod runtime;
mod shared;
mod streams;

pub use pod::{Pod, PodGuard};
pub use runtime::{RecoveredPod, Runtime};
pub use shared::RuntimeConfig;
pub use streams::{AttachSession, ExecIo, ExecSession, Terminal};
