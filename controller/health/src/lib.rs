//! Turns observations of a cluster into its list of problems.

pub mod backups;
