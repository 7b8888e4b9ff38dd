//! The clients' side: ports, connections, their limits and their threads.

pub(crate) mod activity;
pub(crate) mod batch;
pub(crate) mod client_stream;
pub(crate) mod connection;
pub(crate) mod eviction;
pub(crate) mod flows;
pub(crate) mod head_timer;
pub(crate) mod http;
pub(crate) mod leaving;
pub(crate) mod limiter;
pub(crate) mod limits;
pub(crate) mod listen;
pub(crate) mod proxy_protocol;
pub(crate) mod quota;
pub(crate) mod sockets;
pub(crate) mod udp;
pub(crate) mod workers;
