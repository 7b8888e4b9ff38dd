//! The stored record of maintenance, for the features that it excludes or informs. `maintenance` advances it.

pub(crate) mod claims;
pub(crate) mod stored;
