//! The kernel's network, spoken to by netlink.
//!
//! A node's pod network and the local cluster's switch both make links, routes and nftables rules, and neither may need `ip` or `nft`. They share
//! this small synchronous client: a request is one system call and one answer, well under a millisecond, and a socket stays in the network namespace
//! in which it was opened, so that one process can hold a socket for each of many namespaces ([`netns::inside`] opens them there).
//!
//! - [`wire`]: messages and attributes as bytes. Pure.
//! - [`socket`]: requests, dumps and atomic batches, and errors that carry the kernel's own words.
//! - [`route`]: links, addresses, routes, neighbours, rates (rtnetlink(7)).
//! - [`nft`]: nftables objects, expressions and batches.
//! - [`monitor`]: notifications about changes to all of these.
//! - [`conntrack`]: finding and deleting tracked flows.
//! - [`wireguard`]: the keys and peers of the kernel's WireGuard.
//! - [`cidr`]: a range of addresses.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod conntrack;
pub mod monitor;
pub mod netns;
pub mod nft;
pub mod route;
pub mod socket;
pub mod wire;
pub mod wireguard;

pub use skiff_types::cidr::{Cidr, octets};
pub use socket::{Error, Result};
