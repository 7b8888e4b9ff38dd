//! The etcd v3 API on top of Skiff's store, compatible with etcd's clients.
//!
//! ```text
//!   etcdctl, kube-apiserver, client libraries
//!        |  gRPC (and /health, /metrics, /version over HTTP) on one port
//!   kv  watch  lease  cluster  maintenance  lock  election  auth  health      one file per service
//!        |  convert, check, error: map between etcd's messages, limits and errors and the store's
//!   skiff_store::Store
//! ```
//!
//! Messages and error texts are etcd's, because clients match on them.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod api;
mod auth;
mod check;
mod cluster;
mod convert;
mod election;
mod error;
mod health;
mod http2_authority;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod queue;
mod server;
mod unary;
mod watch;

pub use api::{EtcdApi, EtcdSettings};
pub use server::{ClientTls, serve};

/// The etcd version that this API reports. Clients use it to detect features.
pub const ETCD_VERSION: &str = "3.5.16";
