//! The agent's side: a handle on the runtime, one on each pod, and the streams of programs in it.

mod classes;
mod connection;
mod pod;
mod runtime;
mod shared;
mod streams;
mod turns;

pub use pod::{Hold, Pod};
pub use runtime::{Recovered, Runtime};
pub use shared::RuntimeConfig;
pub use streams::{Attached, ExecIo, ExecSession, Terminal};
