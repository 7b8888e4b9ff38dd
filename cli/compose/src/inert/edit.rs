//! Edits JSON of any shape, because a tenant may have written it.

use skiff_json::Value;

pub fn items<'v>(object: &'v mut Value, pointer: &str) -> impl Iterator<Item = &'v mut Value> + use<'v> {
    object.pointer_mut(pointer).and_then(Value::as_array_mut).into_iter().flatten()
}

pub fn retain(object: &mut Value, pointer: &str, is_kept: impl FnMut(&Value) -> bool) {
    if let Some(list) = object.pointer_mut(pointer).and_then(Value::as_array_mut) {
        list.retain(is_kept);
    }
}

pub fn set(object: &mut Value, key: &str, value: impl Into<Value>) {
    if let Some(fields) = object.as_object_mut() {
        fields.insert(key.into(), value.into());
    }
}

pub fn remove(object: &mut Value, key: &str) -> Option<Value> {
    object.as_object_mut()?.shift_remove(key)
}

/// Visits each string, with its key, which is empty in a list.
pub fn visit_strings(value: &mut Value, key: &str, visit: &mut dyn FnMut(&str, &mut String)) {
    match value {
        Value::String(text) => visit(key, text),
        Value::Array(list) => list.iter_mut().for_each(|item| visit_strings(item, "", visit)),
        Value::Object(fields) => fields.iter_mut().for_each(|(key, field)| visit_strings(field, key, visit)),
        _ => {}
    }
}

/// The pointer to the pod or the pod template of an object of any kind.
pub fn pod_pointer(object: &Value) -> Option<&'static str> {
    let is_pod = |pointer: &&str| object.pointer(pointer).is_some_and(|pod| pod["spec"]["containers"].is_array());
    ["", "/spec/template", "/spec/jobTemplate/spec/template"].into_iter().find(is_pod)
}

/// The pod or the pod template of an object, or null.
pub fn pod_of(object: &Value) -> &Value {
    pod_pointer(object).and_then(|pointer| object.pointer(pointer)).unwrap_or(&Value::Null)
}

pub fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    ["initContainers", "containers"].into_iter().filter_map(|list| pod["spec"][list].as_array()).flatten()
}

pub fn containers_mut(pod: &mut Value) -> impl Iterator<Item = &mut Value> {
    let fields = pod.get_mut("spec").and_then(Value::as_object_mut).into_iter().flatten();
    let lists = fields.filter(|(key, _)| matches!(key.as_str(), "initContainers" | "containers"));
    lists.filter_map(|(_, list)| list.as_array_mut()).flatten()
}
