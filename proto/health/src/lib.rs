//! The list of problems that every surface shows, and the measurements that nodes send for it.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod problem;
mod report;

pub use problem::{Kind, Problem, Severity, Subject, SubjectKind};
pub use report::{PATH, Report, Site, SiteState, Workload};
