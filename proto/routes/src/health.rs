//! The route for the list of problems.

use crate::{Right, Route};
use serde::{Deserialize, Serialize};
use skiff_health::Report;

/// Returns the problems of the namespaces whose pods the requester may list, and those of machines with the right to
/// list nodes. It needs no quorum.
pub static REPORT: Route<Filter, Report> = Route::query("/skiff/health").needs(Right::PerQuery);

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Filter {
    /// Empty for all that the requester may read.
    pub namespace: String,
    /// A node may read its own problems.
    pub machine: String,
}
