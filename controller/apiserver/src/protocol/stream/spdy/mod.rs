//! A minimal SPDY/3.1 server, for kubectl's exec, attach and port-forward.
//!
//! Kubernetes clients still use SPDY, through an HTTP upgrade or inside a WebSocket. Only the features that they need
//! are implemented: client-opened streams, data in both directions, and pings.

mod dictionary;
pub mod frame;
pub mod headers;
pub mod session;

pub use session::{Inbox, Incoming, Session, Stream};
