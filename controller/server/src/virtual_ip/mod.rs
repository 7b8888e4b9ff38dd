//! The virtual IP: one address that a healthy server holds, with or without a quorum.
//!
//! Each server polls the others for their claims, and decides alone. ARP and NDP show what no claim does: a stopped
//! server whose machine still has the address, or a foreign machine. See decision 47.

pub(crate) mod api;
mod elect;
pub(crate) mod holder;
pub(crate) mod peers;
pub(crate) mod setting;
