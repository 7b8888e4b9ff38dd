//! Applies manifests, and previews or awaits their effect.

pub mod batch;
pub mod sides;
pub mod waiting;
