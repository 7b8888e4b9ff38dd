//! Exec, attach and port-forward streams between a client and a container, over WebSocket or SPDY.
//!
//! ```text
//!   WebSocket  v5.channel.k8s.io and older    remote, ports        one message per channel frame (channels)
//!   WebSocket  SPDY/3.1+portforward.k8s.io    tunnel -> spdy       a byte stream inside messages
//!   Upgrade    SPDY/3.1                       spdy                 the byte stream itself
//! ```
//!
//! All three are translated to frames of a [`super::node::NodeStream`]. Logs and watches can also be sent as WebSocket
//! messages (`body`).

pub mod body;
mod channels;
pub mod forward;
mod limits;
mod ports;
pub mod remote;
pub mod route;
pub mod spdy;
pub mod upgrade;
mod websocket;

pub use route::parse_final_status;

use limits::{PING_INTERVAL, take_chunk};
