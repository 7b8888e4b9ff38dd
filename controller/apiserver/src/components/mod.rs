//! The stateful parts that handlers consult. Each depends on the context, and on the components that it names.

pub mod admission;
pub mod aggregate;
pub mod audit;
pub mod auth;
pub mod call;
pub mod config_file;
pub mod custom;
pub mod fairness;
pub mod metrics;
pub mod openapi;
pub mod service_ranges;
pub mod write_loops;
