//! Runtime client used by the agent: handles for the runtime, its pods and their I/O streams.

mod connection;
mod host_hooks;
mod launcher;
mod limiter;
mod pod;
mod program;
mod qos_classes;
mod runtime;
mod shared;
mod streams;

pub use pod::{Pod, PodGuard};
pub use program::{BINARY_CACHE, executable_memfd};
pub use runtime::{RecoveredPod, Runtime};
pub use shared::RuntimeConfig;
pub use streams::{AttachSession, ExecIo, ExecSession, Terminal};
