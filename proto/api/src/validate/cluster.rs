//! Validation of Nodes, ConfigMaps and Secrets.

use crate::common::check::{
    Errors, Path, entries, field, flag, immutable, indexed, invalid_all, list, one_of, shown, some, strings, text,
};
use crate::field_error::FieldError;
use skiff_json::{Map, Value, json};
use skiff_types::meta::{self, names};
use std::collections::HashSet;

/// Maximum data size of a ConfigMap or Secret, in bytes.
const DATA_MAX: usize = 1024 * 1024;

pub(crate) fn node(errors: &mut Errors, object: &Value) {
    let spec = field(object, "spec");
    taints(errors, spec, &Path::new("metadata").child("taints"));

    let cidrs_path = Path::new("spec.podCIDRs");
    for (i, cidr) in strings(spec, "podCIDRs").enumerate() {
        invalid_all(errors, &cidrs_path.index(i), cidr, names::cidr(cidr));
    }

    let families: HashSet<bool> =
        strings(spec, "podCIDRs").filter(|cidr| cidr.contains('/')).map(|cidr| cidr.contains(':')).collect();
    if list(spec, "podCIDRs").len() > families.len().max(1) {
        let detail = "can have one IPv4 and one IPv6 range at most";
        errors.push(FieldError::invalid(cidrs_path, shown(spec, "podCIDRs"), detail));
    }

    node_status(errors, object);
}

pub(crate) fn node_status(errors: &mut Errors, object: &Value) {
    let status = field(object, "status");
    let path = Path::new("status");
    for key in ["capacity", "allocatable"] {
        for (name, amount) in entries(status, key) {
            super::pod::resources::amount(errors, name, amount, &path.child(key).child(name));
        }
    }
    if let Some(capacity) = meta::i64_at(status, &["nodeInfo", "swap", "capacity"]).filter(|capacity| *capacity <= 0) {
        errors.push(FieldError::invalid("status.nodeInfo.swap.capacity", capacity, "must be greater than 0"));
    }
}

pub(crate) fn node_addresses(errors: &mut Errors, object: &Value) {
    let mut seen = HashSet::new();
    for (address, address_path) in indexed(field(object, "status"), "addresses", &Path::new("status")) {
        if !seen.insert((text(address, "type"), text(address, "address"))) {
            errors.push(FieldError::duplicate(address_path, address.clone()));
        }
    }
}

fn taints(errors: &mut Errors, spec: &Value, path: &Path) {
    let taints = list(spec, "taints");
    let mut seen = HashSet::new();
    for (i, taint) in taints.iter().enumerate() {
        let taint_path = path.index(i);
        let key = text(taint, "key");
        invalid_all(errors, &taint_path.child("key"), key, names::qualified_name(key));
        let problems = names::label_value(text(taint, "value"));
        if !problems.is_empty() {
            errors.push(FieldError::invalid(taint_path.child("value"), text(taint, "value"), problems.join(";")));
        }

        if text(taint, "effect").is_empty() {
            errors.push(FieldError::required(taint_path.child("effect"), ""));
        } else {
            one_of(errors, taint, "effect", &taint_path, &["NoSchedule", "PreferNoSchedule", "NoExecute"]);
        }

        if !seen.insert((key, text(taint, "effect"))) {
            let value = json!({"Key": key, "Value": text(taint, "value"), "Effect": text(taint, "effect"), "TimeAdded": shown(taint, "timeAdded")});
            let mut error = FieldError::duplicate(&taint_path, value);
            error.detail = "taints must be unique by key and effect pair".into();
            errors.push(error);
        }
    }
}

pub(crate) fn node_update(errors: &mut Errors, new: &Value, old: &Value) {
    let spec_field = |object: &Value, key: &str| meta::at(object, &["spec", key]).cloned().unwrap_or(Value::Null);
    let old_cidrs = spec_field(old, "podCIDRs");
    let new_cidrs = spec_field(new, "podCIDRs");
    if !old_cidrs.is_null() && old_cidrs != new_cidrs {
        let detail = "node updates may not change podCIDR except from \"\" to valid";
        errors.push(FieldError::forbidden("spec.podCIDRs", detail));
    }

    let old_provider_id = spec_field(old, "providerID");
    let new_provider_id = spec_field(new, "providerID");
    if !old_provider_id.is_null() && old_provider_id != new_provider_id {
        let detail = "node updates may not change providerID except from \"\" to valid";
        errors.push(FieldError::forbidden("spec.providerID", detail));
    }

    if spec_field(old, "externalID") != spec_field(new, "externalID") {
        errors.push(FieldError::forbidden("spec.externalID", "may not be updated"));
    }
}

fn data_keys(errors: &mut Errors, object: &Value, field: &str) -> usize {
    let mut size = 0;
    let mut sorted: Vec<(&String, &Value)> = meta::map_at(object, &[field]).into_iter().flat_map(Map::iter).collect();
    sorted.sort_by_key(|(key, _)| *key);
    for (key, value) in sorted {
        invalid_all(errors, &Path::new(field).key(key), key.clone(), names::config_map_key(key));
        let text = value.as_str().unwrap_or_default();
        size += if field == "data" && object.get("type").is_none() { text.len() } else { decoded_len(text) };
    }
    size
}

fn decoded_len(text: &str) -> usize {
    skiff_types::base64::decode(text).map_or(text.len(), |bytes| bytes.len())
}

pub(crate) fn config_map(errors: &mut Errors, object: &Value) {
    let binary_data = meta::map_at(object, &["binaryData"]);
    let mut duplicates: Vec<&String> = meta::map_at(object, &["data"])
        .into_iter()
        .flat_map(Map::keys)
        .filter(|key| binary_data.is_some_and(|binary_data| binary_data.contains_key(*key)))
        .collect();
    duplicates.sort();

    let mut size = data_keys(errors, object, "data");
    for key in duplicates {
        let detail = "binaryData has the same key";
        errors.push(FieldError::invalid(Path::new("data").key(key), key.clone(), detail));
    }

    let mut wrapped = Map::new();
    if let Some(binary_data) = binary_data {
        wrapped.insert("type".into(), "".into());
        wrapped.insert("binaryData".into(), Value::Object(binary_data.clone()));
    }
    size += data_keys(errors, &Value::Object(wrapped), "binaryData");
    if size > DATA_MAX {
        errors.push(FieldError::too_long("[]", DATA_MAX));
    }
}

/// Once `immutable` is set, neither it nor the data may change.
pub(crate) fn immutable_data(errors: &mut Errors, new: &Value, old: &Value, fields: &[&str]) {
    if !flag(old, "immutable") {
        return;
    }

    let path = Path::new("");
    if !flag(new, "immutable") {
        errors.push(FieldError::forbidden("immutable", "field is immutable when `immutable` is set"));
    }
    for field in fields {
        if some(new, field) != some(old, field) {
            errors.push(FieldError::forbidden(path.child(field), "field is immutable when `immutable` is set"));
        }
    }
}

pub(crate) fn secret(errors: &mut Errors, object: &Value) {
    let size = data_keys(errors, object, "data");
    if size > DATA_MAX {
        errors.push(FieldError::too_long("data", DATA_MAX));
    }

    let data_path = |key: &str| Path::new("data").key(key);
    let encoded = |key: &str| meta::at(object, &["data", key]).and_then(Value::as_str);
    let decoded = |key: &str| encoded(key).and_then(skiff_types::base64::decode);
    match text(object, "type") {
        "kubernetes.io/service-account-token"
            if meta::annotation(object, "kubernetes.io/service-account.name").unwrap_or("").is_empty() =>
        {
            let annotation_path = Path::new("metadata").child("annotations").key("kubernetes.io/service-account.name");
            errors.push(FieldError::required(annotation_path, ""));
        }
        "kubernetes.io/dockercfg" => {
            json_config(errors, ".dockercfg", encoded(".dockercfg").is_some(), decoded(".dockercfg"))
        }
        "kubernetes.io/dockerconfigjson" => {
            let key = ".dockerconfigjson";
            json_config(errors, key, encoded(key).is_some(), decoded(key));
        }
        "kubernetes.io/basic-auth" if encoded("username").is_none() && encoded("password").is_none() => {
            errors.push(FieldError::required(data_path("username"), ""));
            errors.push(FieldError::required(data_path("password"), ""));
        }
        "kubernetes.io/ssh-auth" if encoded("ssh-privatekey").unwrap_or("").is_empty() => {
            errors.push(FieldError::required(data_path("ssh-privatekey"), ""));
        }
        "kubernetes.io/tls" => {
            for key in ["tls.crt", "tls.key"] {
                if encoded(key).is_none() {
                    errors.push(FieldError::required(data_path(key), ""));
                }
            }
        }
        _ => {}
    }
}

fn json_config(errors: &mut Errors, key: &str, is_present: bool, bytes: Option<Vec<u8>>) {
    let path = Path::new("data").key(key);
    if !is_present {
        errors.push(FieldError::required(path, ""));
    } else if let Err(error) = skiff_json::from_slice::<Map>(&bytes.unwrap_or_default()) {
        let problem = if error.is_eof() { "unexpected end of JSON input".to_string() } else { error.to_string() };
        errors.push(FieldError::invalid(path, "<secret contents redacted>", problem));
    }
}

pub(crate) fn secret_update(errors: &mut Errors, new: &Value, old: &Value) {
    immutable(errors, new, old, "type", &Path::new(""));
    immutable_data(errors, new, old, &["data"]);
}
