//! The servers' part of replicated storage. Servers never connect to Ceph: they call the agents of storage machines.

mod api;
mod enforcement;
mod exclusions;
mod failover;
mod faults;
mod guards;
mod machines;
mod one_network;
mod stored;
mod task;

pub(crate) use api::{changing_machines, current_status, routes};
pub(crate) use failover::run as fail_over;
pub(crate) use faults::run as watch_machines;
pub(crate) use guards::{missing_copies, objection_to_stop, run as guard_drains};
pub(crate) use task::{metrics, run};
