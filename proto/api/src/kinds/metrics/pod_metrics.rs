//! The PodMetrics API kind: the resource usage of a pod's containers.

use crate::kinds::prelude::*;
use skiff_types::quantity::Quantity;

pub(super) fn kind() -> Kind {
    Kind::builtin("metrics.k8s.io", "v1beta1", "PodMetrics", PodMetrics).plural("pods").unstored("get,list")
}

struct PodMetrics;

impl Rules for PodMetrics {
    fn columns(&self) -> Vec<Column> {
        super::columns()
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let sum = |name: &str| {
            let containers = meta::list_at(object, &["containers"]).iter();
            let amounts =
                containers.filter_map(|container| Quantity::from_value(meta::at(container, &["usage", name])?));
            amounts.fold(0_i64, |sum, amount| sum.saturating_add(amount.milli_value()))
        };
        let memory = format!("{}Ki", sum("memory") / 1000 / 1024);
        vec![format!("{}m", sum("cpu")).into(), memory.into(), text(object, &["window"])]
    }
}
