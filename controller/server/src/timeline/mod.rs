//! The history of failovers, rollouts and leader changes: the leader records it in the store, and every server serves
//! it. `skiff_timeline` makes the decisions.

mod api;
mod record;
mod servers;
mod stored;

pub(crate) use api::routes;
pub use record::run;
