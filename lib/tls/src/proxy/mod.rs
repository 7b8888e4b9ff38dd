//! Proxies: which one the environment chooses for a host, and tunnels through it.

mod environment;
mod tunnel;

pub use environment::{Proxies, is_loopback};
pub use tunnel::{InvalidProxy, Io, Proxy, Stream};
