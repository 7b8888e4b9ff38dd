//! Translates pod specs to runtime configuration.

pub mod admit;
pub mod apparmor;
pub mod bandwidth;
pub mod bounds;
pub mod budget;
pub mod critical;
pub mod docker;
pub mod env;
pub mod ephemeral;
mod expand;
pub mod fields;
pub mod original;
pub mod resources;
pub mod seccomp;
pub mod translate;
mod ulimits;
