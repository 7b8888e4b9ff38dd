//! The rows of `ps`, `ls` and `images`.

pub mod containers;
pub mod images;
pub mod projects;
