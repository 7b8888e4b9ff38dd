//! Pulls images from registries into the store.

pub(super) mod copy;
pub(super) mod download;
pub(super) mod fetch;
pub(super) mod pull;
