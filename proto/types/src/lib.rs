//! Value types that every Skiff process shares: object metadata, quantities, CIDRs, durations and decoding.
//!
//! Everything here is a pure function, except the simulation's switch in `planted`.
//! Validation, defaulting and patching are in `skiff_api`.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod base64;
pub mod cidr;
pub mod duration;
mod error;
pub mod invisible;
pub mod jsonpath;
pub mod keys;
pub mod meta;
pub mod planted;
pub mod plural;
pub mod quantity;
pub mod read;
pub mod yaml;
