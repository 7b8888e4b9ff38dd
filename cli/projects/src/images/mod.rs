//! Builds, pulls and inspects a project's images.

pub mod build;
pub mod catalog;
pub mod inspect;
pub mod pull;
