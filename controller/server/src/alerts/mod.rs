//! Sends alerts about this server's list of problems. `skiff_alerts` makes the decisions.

mod api;
mod endpoint;
mod local_copy;
mod peers;
mod stored;
mod task;

pub(crate) use api::routes;
pub(crate) use task::run;
