//! The server's side of the agents: their gRPC service, their reports, their streams and their liveness.

pub mod api;
pub mod failure_detector;
pub mod fencing;
pub mod grpc_auth;
pub mod instances;
pub mod join_limiter;
pub mod liveness;
pub mod reports;
pub mod streams;
pub mod welcome;
