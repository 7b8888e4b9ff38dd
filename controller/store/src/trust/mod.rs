//! Authentication of store members: mutual TLS, and the binding of each member to its key.

pub mod keys;
pub mod role;
pub mod tls;
