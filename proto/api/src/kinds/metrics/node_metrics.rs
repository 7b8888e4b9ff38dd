//! The NodeMetrics API kind: the resource usage of a node.

use crate::kinds::prelude::*;
use crate::table::{Column, columns_from_specs};

/// Columns shared by both kinds.
pub(super) fn columns() -> Vec<Column> {
    columns_from_specs(&[
        ("CPU", "string", 0, "CPU usage in cores"),
        ("Memory", "string", 0, "Memory working set"),
        ("Window", "string", 0, "Time window over which CPU usage was measured"),
    ])
}

pub(super) fn kind() -> Kind {
    Kind::builtin("metrics.k8s.io", "v1beta1", "NodeMetrics", NodeMetrics)
        .plural("nodes")
        .unstored("get,list")
        .cluster()
}

struct NodeMetrics;

impl Rules for NodeMetrics {
    fn columns(&self) -> Vec<Column> {
        super::columns()
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let used = |name: &str| text(object, &["usage", name]);
        vec![used("cpu"), used("memory"), text(object, &["window"])]
    }
}
