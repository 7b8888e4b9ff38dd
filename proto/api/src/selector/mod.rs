//! Label selectors and field selectors.

pub mod fields;
pub mod labels;
pub(crate) mod places;

pub use fields::FieldSelector;
pub use labels::LabelSelector;
