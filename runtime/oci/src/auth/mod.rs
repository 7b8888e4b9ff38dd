//! Credentials for registries, from pull secrets and Docker's configuration.

mod credential_helper;
pub(crate) mod credentials;
pub mod pattern;
