//! Nodes, settings and events.

use super::check::{Errors, NEGATIVE, Path, flag, immutable, invalid_all, list, one_of, shown, some, text};
use super::error::FieldError;
use crate::meta::{self, names};
use crate::quantity::Quantity;
use serde_json::{Map, Value, json};
use std::cmp::Ordering;
use std::collections::HashSet;

/// The most that a ConfigMap or a Secret holds, in bytes.
const DATA_MAX: usize = 1024 * 1024;

pub(crate) fn node(errs: &mut Errors, obj: &Value) {
    let null = Value::Null;
    let spec = obj.get("spec").unwrap_or(&null);
    taints(errs, spec, &Path::new("metadata").child("taints"));
    let path = Path::new("spec");
    for (i, cidr) in list(spec, "podCIDRs").iter().enumerate() {
        let cidr = cidr.as_str().unwrap_or_default();
        invalid_all(errs, &path.child("podCIDRs").index(i), cidr, names::cidr(cidr));
    }
    for (name, amount) in meta::map_at(obj, &["status", "capacity"]).into_iter().flatten() {
        if Quantity::from_value(amount).is_some_and(|q| q.sign() == Ordering::Less) {
            let at = Path::new("status").child("capacity").key(name);
            errs.push(FieldError::invalid(at, amount.clone(), NEGATIVE));
        }
    }
}

fn taints(errs: &mut Errors, spec: &Value, path: &Path) {
    let all = list(spec, "taints");
    let mut seen = HashSet::new();
    for (i, taint) in all.iter().enumerate() {
        let at = path.index(i);
        let key = text(taint, "key");
        invalid_all(errs, &at.child("key"), key, names::qualified_name(key));
        let problems = names::label_value(text(taint, "value"));
        if !problems.is_empty() {
            errs.push(FieldError::invalid(at.child("value"), text(taint, "value"), problems.join(";")));
        }
        if text(taint, "effect").is_empty() {
            errs.push(FieldError::required(at.child("effect"), ""));
        } else {
            one_of(errs, taint, "effect", &at, &["NoSchedule", "PreferNoSchedule", "NoExecute"]);
        }
        if !seen.insert((key, text(taint, "effect"))) {
            let value = json!({"Key": key, "Value": text(taint, "value"), "Effect": text(taint, "effect"), "TimeAdded": shown(taint, "timeAdded")});
            let mut error = FieldError::duplicate(&at, value);
            error.detail = "taints must be unique by key and effect pair".into();
            errs.push(error);
        }
    }
}

pub(crate) fn node_update(errs: &mut Errors, new: &Value, old: &Value) {
    let of = |obj: &Value, key: &str| meta::at(obj, &["spec", key]).cloned().unwrap_or(Value::Null);
    let (was, now) = (of(old, "podCIDRs"), of(new, "podCIDRs"));
    if !was.is_null() && was != now {
        errs.push(FieldError::forbidden(
            "spec.podCIDRs",
            "node updates may not change podCIDR except from \"\" to valid",
        ));
    }
    let (was, now) = (of(old, "providerID"), of(new, "providerID"));
    if !was.is_null() && was != now {
        errs.push(FieldError::forbidden(
            "spec.providerID",
            "node updates may not change providerID except from \"\" to valid",
        ));
    }
}

fn data_keys(errs: &mut Errors, obj: &Value, field: &str) -> usize {
    let mut size = 0;
    let mut all: Vec<(&String, &Value)> = meta::map_at(obj, &[field]).into_iter().flat_map(Map::iter).collect();
    all.sort_by_key(|(key, _)| *key);
    for (key, value) in all {
        invalid_all(errs, &Path::new(field).key(key), key.clone(), names::config_map_key(key));
        let text = value.as_str().unwrap_or_default();
        size += if field == "data" && obj.get("type").is_none() { text.len() } else { decoded_len(text) };
    }
    size
}

fn decoded_len(text: &str) -> usize {
    crate::base64::decode(text).map_or(text.len(), |bytes| bytes.len())
}

pub(crate) fn config_map(errs: &mut Errors, obj: &Value) {
    let binary = meta::map_at(obj, &["binaryData"]);
    let mut both: Vec<&String> = meta::map_at(obj, &["data"])
        .into_iter()
        .flat_map(Map::keys)
        .filter(|k| binary.is_some_and(|b| b.contains_key(*k)))
        .collect();
    both.sort();
    let mut size = data_keys(errs, obj, "data");
    for key in both {
        let detail = "duplicate of key present in binaryData";
        errs.push(FieldError::invalid(Path::new("data").key(key), key.clone(), detail));
    }
    let mut wrapped = Map::new();
    if let Some(binary) = binary {
        wrapped.insert("type".into(), "".into());
        wrapped.insert("binaryData".into(), Value::Object(binary.clone()));
    }
    size += data_keys(errs, &Value::Object(wrapped), "binaryData");
    if size > DATA_MAX {
        errs.push(FieldError::too_long("[]", DATA_MAX));
    }
}

/// What is marked immutable stays so, with what it holds.
pub(crate) fn immutable_data(errs: &mut Errors, new: &Value, old: &Value, fields: &[&str]) {
    if !flag(old, "immutable") {
        return;
    }
    let path = Path::new("");
    if !flag(new, "immutable") {
        errs.push(FieldError::forbidden("immutable", "field is immutable when `immutable` is set"));
    }
    for field in fields {
        if some(new, field) != some(old, field) {
            errs.push(FieldError::forbidden(path.child(field), "field is immutable when `immutable` is set"));
        }
    }
}

pub(crate) fn secret(errs: &mut Errors, obj: &Value) {
    let size = data_keys(errs, obj, "data");
    if size > DATA_MAX {
        errs.push(FieldError::too_long("data", DATA_MAX));
    }
    let at = |key: &str| Path::new("data").key(key);
    let held = |key: &str| meta::at(obj, &["data", key]).and_then(Value::as_str);
    let decoded = |key: &str| held(key).and_then(crate::base64::decode);
    match text(obj, "type") {
        "kubernetes.io/service-account-token"
            if meta::annotation(obj, "kubernetes.io/service-account.name").unwrap_or("").is_empty() =>
        {
            let at = Path::new("metadata").child("annotations").key("kubernetes.io/service-account.name");
            errs.push(FieldError::required(at, ""));
        }
        "kubernetes.io/dockercfg" => {
            json_config(errs, ".dockercfg", held(".dockercfg").is_some(), decoded(".dockercfg"))
        }
        "kubernetes.io/dockerconfigjson" => {
            json_config(errs, ".dockerconfigjson", held(".dockerconfigjson").is_some(), decoded(".dockerconfigjson"));
        }
        "kubernetes.io/basic-auth" if held("username").is_none() && held("password").is_none() => {
            errs.push(FieldError::required(at("username"), ""));
            errs.push(FieldError::required(at("password"), ""));
        }
        "kubernetes.io/ssh-auth" if held("ssh-privatekey").unwrap_or("").is_empty() => {
            errs.push(FieldError::required(at("ssh-privatekey"), ""));
        }
        "kubernetes.io/tls" => {
            for key in ["tls.crt", "tls.key"] {
                if held(key).is_none() {
                    errs.push(FieldError::required(at(key), ""));
                }
            }
        }
        _ => {}
    }
}

fn json_config(errs: &mut Errors, key: &str, there: bool, bytes: Option<Vec<u8>>) {
    let at = Path::new("data").key(key);
    if !there {
        errs.push(FieldError::required(at, ""));
    } else if let Err(e) = serde_json::from_slice::<Map<String, Value>>(&bytes.unwrap_or_default()) {
        let problem = if e.is_eof() { "unexpected end of JSON input".to_string() } else { e.to_string() };
        errs.push(FieldError::invalid(at, "<secret contents redacted>", problem));
    }
}

pub(crate) fn secret_update(errs: &mut Errors, new: &Value, old: &Value) {
    immutable(errs, new, old, "type", &Path::new(""));
    immutable_data(errs, new, old, &["data"]);
}

pub(crate) fn event(errs: &mut Errors, obj: &Value, is_new_form: bool) {
    let reference = if obj.get("regarding").is_some() { "regarding" } else { "involvedObject" };
    let of = meta::str_at(obj, &[reference, "namespace"]);
    let namespace = meta::namespace(obj);
    let fits = if of.is_empty() {
        matches!(namespace, "default" | "kube-system") || namespace.is_empty()
    } else {
        of == namespace
    };
    if !fits {
        let at = Path::new("involvedObject").child("namespace");
        errs.push(FieldError::invalid(at, of, "does not match event.namespace"));
    }
    if !is_new_form {
        return;
    }
    if some(obj, "eventTime").is_none() {
        errs.push(FieldError::required("eventTime", ""));
    }
    let controller = if text(obj, "reportingController").is_empty() {
        text(obj, "reportingComponent")
    } else {
        text(obj, "reportingController")
    };
    if controller.is_empty() {
        errs.push(FieldError::required("reportingController", ""));
    } else {
        invalid_all(errs, &Path::new("reportingController"), controller, names::qualified_name(controller));
    }
    for (key, max) in [("reportingInstance", 128), ("action", 128), ("reason", 128)] {
        if text(obj, key).is_empty() {
            errs.push(FieldError::required(key, ""));
        } else if text(obj, key).len() > max {
            errs.push(FieldError::invalid(key, "", format!("can have at most {max} characters")));
        }
    }
    let note = if text(obj, "note").is_empty() { text(obj, "message") } else { text(obj, "note") };
    if note.len() > 1024 {
        errs.push(FieldError::invalid("message", "", "can have at most 1024 characters"));
    }
    let kind = text(obj, "type");
    if kind.is_empty() {
        errs.push(FieldError::required("type", ""));
    } else if !matches!(kind, "Normal" | "Warning") {
        errs.push(FieldError::invalid("type", "", format!("has invalid value: {kind}")));
    }
}
