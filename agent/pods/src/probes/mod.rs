//! Container probes: exec, HTTP, TCP and gRPC.

pub mod check;
pub mod health;
pub mod http;
pub mod netns;
pub mod probe;
pub mod target;
pub mod tls;
