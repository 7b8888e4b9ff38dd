//! Communication between store members: transport, gRPC service, mTLS and authorization.

pub mod keys;
pub mod role;
pub mod service;
pub mod tls;
pub mod transport;
