//! Bug injection for the control plane, used to verify that the deterministic simulation detects known bugs
//! (`docs/internals/simulation.md`).
//!
//! `skiff_types::bug!("name")` is true while this thread's simulation has enabled that bug. In a release build it
//! is the constant `false`, so the code is compiled out.

#[cfg(not(simulation))]
#[macro_export]
macro_rules! bug {
    ($name:literal) => {
        false
    };
}

#[cfg(simulation)]
#[macro_export]
macro_rules! bug {
    ($name:literal) => {
        $crate::planted::is_planted($name)
    };
}

#[cfg(simulation)]
thread_local! {
    static PLANTED: std::cell::Cell<Option<&'static str>> = const { std::cell::Cell::new(None) };
}

/// Selects the planted bug for this thread; `None` disables it.
#[cfg(simulation)]
pub fn plant(bug: Option<&'static str>) {
    PLANTED.set(bug);
}

/// The check behind `bug!`.
#[cfg(simulation)]
pub fn is_planted(bug: &str) -> bool {
    PLANTED.get() == Some(bug)
}
