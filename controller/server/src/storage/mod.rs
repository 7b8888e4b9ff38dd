//! The servers' part of replicated storage. Servers never connect to Ceph: they call the agents of storage machines.

mod api;
mod failover;
mod machines;
mod stored;
mod task;

pub(crate) use api::handle;
pub(crate) use failover::run as fail_over;
pub(crate) use task::{metrics, run};
