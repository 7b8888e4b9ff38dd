//! NodeMetrics: what a node uses.

use crate::kinds::prelude::*;
use crate::table::{Column, heads};

/// Of both kinds.
pub(super) fn columns() -> Vec<Column> {
    heads(&[
        ("CPU", "string", 0, "Processor time, in cores"),
        ("Memory", "string", 0, "The working set"),
        ("Window", "string", 0, "The time over which processor time was counted"),
    ])
}

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("metrics.k8s.io", "v1beta1", "NodeMetrics", NodeMetrics)
        .plural("nodes")
        .answered("get,list")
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
