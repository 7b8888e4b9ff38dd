//! Value types that every Skiff process shares: object metadata, quantities, CIDRs, durations and decoding.
//!
//! Everything here is a pure function, except the simulation's switch in `planted`.
//! Validation, defaulting and patching are in `skiff_api`.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod base64;
pub mod cidr;
pub mod compose;
pub mod cut_off;
pub mod duration;
pub mod encryption;
mod error;
pub mod expand;
pub mod fencing;
pub mod invisible;
pub mod jsonpath;
pub mod kept_files;
pub mod keys;
pub mod listening;
pub mod local_volumes;
pub mod meta;
pub mod node_labels;
pub mod original;
pub mod planted;
pub mod plural;
pub mod pod_moves;
pub mod ports;
pub mod quantity;
pub mod read;
pub mod replicated;
pub mod rollback;
pub mod state_annotations;
pub mod suspicion;
pub mod taints;
pub mod ulimits;
pub mod volume_classes;
pub mod volume_moves;
pub mod volume_restores;
pub mod yaml;
