//! The wire formats of requests, responses and streams, and the limits on the connections and memory that they use.

pub mod connection_limiter;
pub mod document;
pub mod http;
pub mod in_flight;
pub mod memory_budget;
pub mod node;
pub mod stream;
