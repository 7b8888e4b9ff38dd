//! Clients of a Skiff server: REST for the Kubernetes API, and gRPC for joining, images and cluster administration.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod addresses;
pub mod cluster_id;
mod dial;
pub mod grpc;
pub mod join;
mod known_servers;
mod kubeconfig;
pub mod registries;
mod rest;
pub mod transfer;

pub use rest::{
    Api, ApiConnection, ApiError, ConfigSource, LOCAL_CLUSTER_DIR, LOCAL_CONTEXT, Socket, kubeconfig, response_value,
};
