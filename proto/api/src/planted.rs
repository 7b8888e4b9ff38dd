//! Bugs that are planted on purpose in the control plane, to see that its simulation finds them (`docs/simulation.md`).
//!
//! `skiff_api::bug!("name")` is true while the simulation of this thread has switched that bug on. Without the feature `simulation` it is the constant
//! `false`, and the compiler removes what stands behind it.

#[cfg(not(feature = "simulation"))]
#[macro_export]
macro_rules! bug {
    ($name:literal) => {
        false
    };
}

#[cfg(feature = "simulation")]
#[macro_export]
macro_rules! bug {
    ($name:literal) => {
        $crate::planted::is_planted($name)
    };
}

#[cfg(feature = "simulation")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<&'static str>> = const { std::cell::Cell::new(None) };
}

/// Plants one bug in this thread, or none.
#[cfg(feature = "simulation")]
pub fn plant(bug: Option<&'static str>) {
    PLANTED.set(bug);
}

/// What `bug!` asks.
#[cfg(feature = "simulation")]
pub fn is_planted(bug: &str) -> bool {
    PLANTED.get() == Some(bug)
}
