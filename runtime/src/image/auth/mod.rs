//! Credentials for registries, from the machine's provider plugins.

pub(super) mod providers;
