//! Bug injection, to verify that the simulation detects known bugs.
//!
//! `bug!("name")` is true while a simulation has enabled that bug. Without the `simulation` feature it is the constant
//! `false`, and the compiler removes the guarded code.

#[cfg(not(feature = "simulation"))]
macro_rules! bug {
    ($name:literal) => {
        false
    };
}

#[cfg(feature = "simulation")]
macro_rules! bug {
    ($name:literal) => {
        $crate::simulation::is_planted($name)
    };
}
