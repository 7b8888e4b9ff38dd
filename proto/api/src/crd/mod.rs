//! The parts of a CustomResourceDefinition: its names, its schemas with their constraints, and its conversion webhook.

pub(crate) mod approval;
pub mod constraints;
pub mod conversion;
pub mod definition;
pub mod document;
pub(crate) mod published;
