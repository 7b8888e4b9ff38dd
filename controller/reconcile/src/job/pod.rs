//! Builds a Job's pod: the template with the tracking finalizer and, for an Indexed Job, the index in its label,
//! annotation, hostname and environment.

use super::{INDEX, JobState, TRACKING};
use crate::action::Plan;
use skiff_json::{Value, json};

/// The environment variable with the completion index.
const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";

impl JobState<'_> {
    /// Creates a pod. `failures` is the failure count of its index.
    pub fn create(&self, index: Option<i32>, failures: i32, plan: &mut Plan) {
        let mut pod = self.parent.pod(&self.spec.template);
        let meta = &mut pod["metadata"];
        let others: Vec<_> = meta["finalizers"].as_array().cloned().unwrap_or_default();
        meta["finalizers"] = others.into_iter().chain([json!(TRACKING)]).collect();

        if let Some(index) = index {
            let name = format!("{}-{index}", self.parent.name());
            meta["generateName"] = json!(format!("{name}-"));
            meta["labels"][INDEX] = json!(index.to_string());
            meta["annotations"][INDEX] = json!(index.to_string());
            if self.spec.backoff_limit_per_index.is_some() {
                meta["annotations"]["batch.kubernetes.io/job-index-failure-count"] = json!(failures.to_string());
            }

            pod["spec"]["hostname"] = json!(name);
            for list in ["containers", "initContainers"] {
                for container in pod["spec"][list].as_array_mut().into_iter().flatten() {
                    add_index_env(container);
                }
            }
        }

        self.parent.create(pod, plan);
    }
}

/// A variable with the same name in the template takes precedence.
fn add_index_env(container: &mut Value) {
    let mut variables: Vec<_> = container["env"].as_array().cloned().unwrap_or_default();
    if !variables.iter().any(|variable| variable["name"] == INDEX_VARIABLE) {
        let value_from = json!({"fieldRef": {"fieldPath": format!("metadata.labels['{INDEX}']")}});
        variables.push(json!({"name": INDEX_VARIABLE, "valueFrom": value_from}));
    }
    container["env"] = Value::Array(variables);
}
