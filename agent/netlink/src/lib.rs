//! A small synchronous netlink client for links, routes, nftables, conntrack and WireGuard.
//!
//! The pod network and the local cluster's switch use it so that they do not depend on `ip` or `nft`. A request is one
//! system call and one response, well under a millisecond. A socket stays in the network namespace in which it was
//! opened, so one process can hold sockets for many namespaces ([`netns::inside`] opens them).
//!
//! - [`wire`]: message and attribute encoding, with no I/O.
//! - [`socket`]: requests, dumps, atomic batches, and errors with the kernel's message.
//! - [`route`]: links, addresses, routes, neighbours and rate limits (rtnetlink(7)).
//! - [`nft`]: nftables objects, expressions and batches.
//! - [`monitor`]: change notifications for all of these.
//! - [`conntrack`]: finding and deleting tracked flows.
//! - [`diag`]: listening sockets.
//! - [`wireguard`]: keys and peers of kernel WireGuard devices.
//! - [`cidr`]: address ranges.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod conntrack;
pub mod diag;
pub mod monitor;
pub mod netns;
pub mod nft;
pub mod route;
pub mod socket;
pub mod wire;
pub mod wireguard;

pub use skiff_types::cidr::{Cidr, octets};
pub use socket::{Error, Result};
