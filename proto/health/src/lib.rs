//! The list of problems that every surface shows, and the measurements that machines send for it.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod disk;
#[cfg(target_os = "linux")]
pub mod disk_monitor;
pub mod forecast;
pub mod observed;
pub mod placement;
pub mod planned;
pub mod probe;
mod problem;
pub mod process;
#[cfg(target_os = "linux")]
pub mod process_monitor;
pub mod prospect;
pub mod received;
mod report;
pub mod shortage;
pub mod text;
pub mod usage;

pub use problem::{Kind, Problem, Severity, Subject, SubjectKind};
pub use report::{Report, Scope, Site, SiteState, Workload};
