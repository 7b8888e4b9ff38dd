//! The JSON tree of API objects, with the interface of `serde_json`, whose parser it re-exports.
//!
//! Most writes change a small part of a large object. So a [`Map`] is shared between its clones until one of them
//! changes, [`parse_lazily`] parses an object only when its members are read, and an unchanged object is written by
//! copying its text. See `docs/decisions/0039-json-tree.md`.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod access;
mod convert;
mod de;
mod literal;
mod members;
mod name;
mod scan;
mod ser;
#[cfg(test)]
mod tests;
mod tree;
mod write;

pub use access::Index;
pub use de::from_value;
pub use ser::to_value;
pub use serde_json::value::{RawValue, to_raw_value};
pub use serde_json::{Deserializer, Error, Number, Result, from_reader, from_slice, from_str};
pub use serde_json::{to_string, to_string_pretty, to_vec, to_vec_pretty, to_writer};
pub use tree::{Entry, Iter, IterMut, Map, Value, parse_lazily};
pub use write::write_string;
