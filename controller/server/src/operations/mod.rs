//! The parts of maintenance that other features use too, such as its stored record. `maintenance` advances that.

pub(crate) mod claims;
pub(crate) mod rehearsal;
pub(crate) mod stored;
