//! Reads the tar archives of layers, unpacks them, and shares them between nodes.

pub(super) mod install;
pub(super) mod outline;
pub(super) mod peers;
pub(super) mod sharing;
pub(super) mod sparse;
pub(super) mod unpack;
