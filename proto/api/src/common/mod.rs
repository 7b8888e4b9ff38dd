//! What the rules of all kinds share: checks of fields and metadata, table cells, and warnings about pod templates.

pub mod cells;
pub(crate) mod check;
pub(crate) mod column;
pub(crate) mod field_paths;
pub(crate) mod metadata;
pub mod no_effect;
pub(crate) mod warnings;
