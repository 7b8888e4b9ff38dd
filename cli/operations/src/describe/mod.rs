//! Renders an object as a page of text.

pub mod page;
pub mod pages;
