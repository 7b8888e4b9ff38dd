//! The client of image registries: pulls, pushes, and the configuration of each host.

pub(super) mod advice;
pub(super) mod blob_push;
pub(super) mod challenge;
pub(super) mod distribution;
pub(super) mod download;
pub(super) mod fetch;
pub(super) mod hosts;
pub(super) mod pull;
pub(super) mod push;
pub(super) mod ssrf;
pub(super) mod tls;
