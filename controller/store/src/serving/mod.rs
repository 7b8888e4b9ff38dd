//! The store's APIs: the handle and leases for this process, and the gRPC service for the other members.

pub mod leases;
pub mod peer_service;
pub mod store;
