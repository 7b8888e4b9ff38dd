//! Communication between store members: transport, gRPC service, mTLS and authorization.

mod addresses;
pub mod keys;
pub mod role;
pub mod service;
pub mod tls;
pub mod transport;
