//! The agent's flags, which a server's embedded agent shares.

pub(crate) mod check;
pub(crate) mod ingress_args;
pub mod network_args;
pub(crate) mod options;
pub mod pressure_args;
pub mod settings;
