//! Stops, starts and signals the services that are deployed.

pub mod attached;
pub mod ended;
mod held;
pub mod in_place;
pub mod kill;
pub mod lifecycle;
pub mod order;
pub mod previous_nodes;
pub mod schedules;
