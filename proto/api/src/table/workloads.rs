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

pub(crate) fn replicas(object: &Value, now: Timestamp, selector: Value) -> Vec<Value> {
    let [names, images] = template_containers(object);
    vec![
        number(object, &["spec", "replicas"]).into(),
        number(object, &["status", "replicas"]).into(),
        number(object, &["status", "readyReplicas"]).into(),
        age(object, now),
        names,
        images,
        selector,
    ]
}

pub(crate) fn ready_of_desired(object: &Value) -> Value {
    format!("{}/{}", number(object, &["status", "readyReplicas"]), number(object, &["spec", "replicas"])).into()
}
