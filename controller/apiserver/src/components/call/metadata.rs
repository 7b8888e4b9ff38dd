//! Object metadata handling for all kinds: system fields, generated names, managed fields and owner deduplication.

use super::Call;
use crate::config::environment::Environment;
use jiff::Timestamp;
use skiff_api::Kind;
use skiff_api::apply;
use skiff_json::Value;
use skiff_types::meta;
use std::collections::HashSet;

/// The characters of generated suffixes. Vowels are left out to avoid forming words.
const SUFFIX_ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
const SUFFIX_LEN: usize = 5;
/// A generated name is cut so that the suffix fits in a DNS label.
const GENERATED_BASE_MAX: usize = 63 - SUFFIX_LEN;

pub fn random_suffix(environment: &Environment) -> String {
    let last_index = SUFFIX_ALPHABET.len() as u32 - 1;
    (0..SUFFIX_LEN).map(|_| SUFFIX_ALPHABET[environment.between(0, last_index) as usize] as char).collect()
}

/// A version 4 UUID (RFC 9562).
pub fn new_uid(environment: &Environment) -> String {
    let mut bytes = (u128::from(environment.random()) << 64 | u128::from(environment.random())).to_be_bytes();
    bytes[6] = bytes[6] & 0x0f | 0x40;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    let hex = format!("{:032x}", u128::from_be_bytes(bytes));
    format!("{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
}

/// Fills `metadata.name` from `metadata.generateName`.
pub fn generate_name(object: &mut Value, environment: &Environment) {
    let mut base = meta::generate_name(object).to_string();
    while base.len() > GENERATED_BASE_MAX {
        base.pop();
    }
    meta::set(object, "name", format!("{base}{}", random_suffix(environment)));
}

/// Sets the system fields of a new object, overriding the client's values.
pub fn stamp_new(object: &mut Value, environment: &Environment, now: Timestamp) {
    for key in ["resourceVersion", "selfLink", "deletionTimestamp", "deletionGracePeriodSeconds"] {
        meta::unset(object, key);
    }
    meta::set(object, "uid", new_uid(environment));
    meta::set(object, "creationTimestamp", meta::format_time(now));
    order_metadata(object);
}

/// Copies the system fields from the old object, overriding the client's values.
pub fn preserve_system_fields(new: &mut Value, old: &Value) {
    for key in ["creationTimestamp", "generation"] {
        match meta::at(old, &["metadata", key]) {
            Some(value) => meta::set(new, key, value.clone()),
            None => meta::unset(new, key),
        }
    }

    // A conflicting uid or grace period from the client is left in place, so that validation rejects it.
    for (key, should_override) in [("deletionTimestamp", true), ("uid", false), ("deletionGracePeriodSeconds", false)] {
        let is_sent = meta::at(new, &["metadata", key]).is_some_and(|value| !value.is_null() && value != "");
        if let Some(value) = meta::at(old, &["metadata", key]).filter(|_| should_override || !is_sent) {
            meta::set(new, key, value.clone());
        }
    }

    meta::set(new, "name", meta::name(old));
    match meta::namespace(old) {
        "" => meta::unset(new, "namespace"),
        namespace => meta::set(new, "namespace", namespace),
    }
    meta::unset(new, "selfLink");
    order_metadata(new);
}

/// Sorts metadata keys into the conventional order.
fn order_metadata(object: &mut Value) {
    const ORDER: [&str; 13] = [
        "name",
        "generateName",
        "namespace",
        "uid",
        "resourceVersion",
        "generation",
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "labels",
        "annotations",
        "ownerReferences",
        "finalizers",
    ];
    if let Some(metadata) = meta::metadata_mut(object) {
        metadata.sort_by_key(|key| ORDER.iter().position(|ordered_key| *ordered_key == key).unwrap_or(ORDER.len()));
    }
}

/// Updates managedFields. The status in a create request is excluded, because it is dropped later.
pub fn track_managed_fields(
    kind: &Kind,
    old: Option<&Value>,
    new: &mut Value,
    manager: &str,
    operation: apply::Operation,
    subresource: &str,
    now: Timestamp,
) {
    let status = match (subresource, old) {
        ("", None) if kind.has_status() => new.as_object_mut().and_then(|fields| fields.shift_remove("status")),
        _ => None,
    };

    apply::track_update(kind, old, new, manager, operation, subresource, now);
    if subresource == "scale" {
        normalize_scale_entry(kind, new, manager);
    }
    if let (Some(status), Some(map)) = (status, new.as_object_mut()) {
        map.insert("status".into(), status);
    }
}

/// Matches upstream: entries for the scale subresource have no timestamp, and scaling to zero owns no field.
fn normalize_scale_entry(kind: &Kind, object: &mut Value, manager: &str) {
    let scale = kind.rules.scale();
    let path: Vec<&str> = scale.replicas.split('.').filter(|part| !part.is_empty()).collect();
    let is_zero = meta::i64_at(object, &path) == Some(0);
    let fields =
        object.get_mut("metadata").and_then(|metadata| metadata.get_mut("managedFields")).and_then(Value::as_array_mut);
    let Some(fields) = fields else { return };

    if is_zero {
        fields.retain(|entry| {
            meta::str_at(entry, &["subresource"]) != "scale" || meta::str_at(entry, &["manager"]) != manager
        });
    }
    for entry in fields.iter_mut() {
        if meta::str_at(entry, &["subresource"]) == "scale"
            && meta::str_at(entry, &["manager"]) == manager
            && let Some(entry) = entry.as_object_mut()
        {
            entry.shift_remove("time");
        }
    }

    // Stored order: Apply entries first, then by time.
    let rank =
        |entry: &Value| (meta::str_at(entry, &["operation"]) != "Apply", meta::str_at(entry, &["time"]).to_string());
    fields.sort_by_key(rank);
}

/// Removes duplicate owner references and warns the client.
pub fn dedupe_owners(call: &mut Call, object: &mut Value) {
    let owners = meta::owner_references(object);
    if owners.len() < 2 {
        return;
    }

    let mut seen = HashSet::new();
    let unique: Vec<Value> = owners.iter().filter(|owner| seen.insert(*owner)).cloned().collect();
    if unique.len() < owners.len() {
        call.warn(".metadata.ownerReferences has duplicates, which were removed");
        meta::set(object, "ownerReferences", unique);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn generated_name_is_truncated_and_uid_is_version_4() {
        let mut object = json!({"metadata": {"generateName": "a".repeat(70)}});
        generate_name(&mut object, &Environment::default());
        assert_eq!(meta::name(&object).len(), 63);

        let uid = new_uid(&Environment::default());
        assert_eq!((uid.len(), &uid[14..15]), (36, "4"));
    }
}
