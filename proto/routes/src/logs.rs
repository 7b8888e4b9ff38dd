//! The route for the merged logs of present and deleted pods.

use crate::{Right, Route, Stream};
use skiff_logs::Query;

/// Streams [`skiff_logs::Record`]s. Each pod needs `get` on `pods/log` with its name, as in the API. A query without a
/// pod name reveals names and labels, so it also needs `list` on `pods`.
pub static MERGED: Route<Query, Stream, String> = Route::query("/skiff/logs/{*namespace}").needs(Right::PerQuery);
