//! Reads the state of the local cluster or of this machine, for `skiff status`.

pub mod local;
pub mod machine;
