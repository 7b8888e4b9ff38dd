//! Credentials for registries, from pull secrets, Docker's configuration and provider plugins.

pub(super) mod credential_helper;
pub(super) mod credentials;
pub(super) mod pattern;
pub(super) mod providers;
