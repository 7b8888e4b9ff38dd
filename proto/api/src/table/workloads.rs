//! `kubectl get` table rows for replicated workloads.

use super::{AGE, CONTAINERS, IMAGES, SELECTOR, Spec};
use crate::common::cells::{age, number, template_containers};
use jiff::Timestamp;
use skiff_json::Value;

pub(crate) const REPLICAS: &[Spec] = &[
    ("Desired", "integer", 0, "Desired number of pods"),
    ("Current", "integer", 0, "Current number of pods"),
    ("Ready", "integer", 0, "Number of ready pods"),
    AGE,
    CONTAINERS,
    IMAGES,
    SELECTOR,
];

pub(crate) fn replicas(obj: &Value, now: Timestamp, selector: Value) -> Vec<Value> {
    let [names, images] = template_containers(obj);
    vec![
        number(obj, &["spec", "replicas"]).into(),
        number(obj, &["status", "replicas"]).into(),
        number(obj, &["status", "readyReplicas"]).into(),
        age(obj, now),
        names,
        images,
        selector,
    ]
}

pub(crate) fn ready_of_desired(obj: &Value) -> Value {
    format!("{}/{}", number(obj, &["status", "readyReplicas"]), number(obj, &["spec", "replicas"])).into()
}
