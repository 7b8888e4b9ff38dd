//! Finds the pod template of a workload, which a CronJob has at another place than the other kinds.

use skiff_json::Value;

fn pointer(workload: &Value) -> &'static str {
    if workload["kind"] == "CronJob" { "/spec/jobTemplate/spec/template" } else { "/spec/template" }
}

/// Null if the object has none.
pub fn template(workload: &Value) -> &Value {
    workload.pointer(pointer(workload)).unwrap_or(&Value::Null)
}

pub fn template_mut(workload: &mut Value) -> Option<&mut Value> {
    let pointer = pointer(workload);
    workload.pointer_mut(pointer)
}
