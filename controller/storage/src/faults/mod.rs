//! Finds the storage machine that half works, and decides when it is taken out and when it returns.
//!
//! Ceph waits for a daemon for as long as that responds, so one hung disk, broken path or wrong clock would stop all
//! volumes. The leader gives [`Detector::next`] a [`Round`] of measurements every second or two. See
//! docs/decisions/0059-faulty-storage-machines.md.
//!
//! # Invariants
//!
//! - At most one machine is out, and only while the others can do without it.
//! - A machine is compared with the others, so load that slows all of them takes none out.

mod detector;
mod diagnosis;
mod round;
#[cfg(test)]
mod tests;

pub use detector::{Decision, Detector, Return};
pub use round::{ClockOffset, Machine, Report, Round};
