//! Plans moves of volumes between nodes and classes, and follows them. The leader carries them out.

pub mod class;
pub mod follow;
pub mod plan;
