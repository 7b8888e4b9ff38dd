//! Communication between store members: their addresses, and the transport of Raft messages and requests.

mod addresses;
pub mod transport;
