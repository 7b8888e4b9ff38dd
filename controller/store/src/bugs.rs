//! Bug injection, to verify that the simulation detects known bugs.
//!
//! `bug!("name")` is true while a simulation has enabled that bug. In a release build it is the constant
//! `false`, and the compiler removes the guarded code.

#[cfg(not(simulation))]
macro_rules! bug {
    ($name:literal) => {
        false
    };
}

#[cfg(simulation)]
macro_rules! bug {
    ($name:literal) => {
        $crate::sim_control::is_planted($name)
    };
}
