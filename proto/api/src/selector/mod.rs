//! Label selectors and field selectors.

pub(crate) mod field_paths;
pub mod fields;
pub mod labels;

pub use fields::FieldSelector;
pub use labels::LabelSelector;
