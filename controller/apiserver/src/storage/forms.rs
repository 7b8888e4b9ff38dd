//! Converts stored objects on read: to the requested version, and with defaults that were added to the schema since.
//! `components::custom::convert` handles conversions that need a webhook.

use super::claim_times;
use super::encode::Stored;
use skiff_api::{Kind, defaults};
use skiff_json::{Value, json};
use skiff_types::meta;

/// The object as the API serves it in the version of `kind`, unchanged if no conversion is needed.
pub fn as_kind(stored: Stored, kind: &Kind) -> Stored {
    let stored = claim_times::hide(stored, kind);
    if !kind.rules.has_other_versions() || needs_no_conversion(&stored, kind) {
        return stored;
    }
    let Ok(mut object) = skiff_objects::size::parse_stored(&stored.bytes) else { return stored };
    fill(&mut object, kind);
    if !kind.is_version(meta::api_version(&object)) {
        object = value_as(object, kind);
    }
    Stored { bytes: Stored::encode(&object, &kind.kind, &kind.api_version()), revision: stored.revision }
}

/// Checks the bytes without decoding them, because few objects in a large list need conversion.
fn needs_no_conversion(stored: &Stored, kind: &Kind) -> bool {
    is_in_version(stored, kind) && !kind.document().is_some_and(|schema| schema.lacks_defaults(&stored.bytes))
}

/// Whether the object is stored in the version of `kind`.
pub fn is_in_version(stored: &Stored, kind: &Kind) -> bool {
    stored.api_version().is_none_or(|version| kind.is_version(version))
}

/// Applies the current defaults of the object's own version.
pub fn fill(object: &mut Value, kind: &Kind) {
    if let Some(schema) = kind.rules.schema_of(meta::api_version(object)) {
        schema.fields().fill(object);
    }
}

/// Converts a decoded object to the version of `kind`.
pub fn value_as(mut object: Value, kind: &Kind) -> Value {
    if kind.rules.has_other_versions() {
        kind.rules.convert(&mut object);
    }
    conform_to_schema(&mut object, kind);
    object["kind"] = json!(kind.kind);
    object["apiVersion"] = json!(kind.api_version());
    object
}

/// Prunes and defaults a converted object, as if it had been submitted.
pub fn conform_to_schema(object: &mut Value, kind: &Kind) {
    match kind.schema() {
        Some(schema) if kind.is_builtin() => schema.normalize(object),
        Some(schema) => {
            schema.prune(object);
            defaults::apply_defaults(kind, object);
        }
        None => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_api::crd::definition::Definition;
    use skiff_api::custom::kinds as custom_kinds;
    use skiff_api::kinds;

    #[test]
    fn events_have_two_forms() {
        let core = json!({"metadata": {"name": "e"}, "involvedObject": {"name": "x"}, "message": "m", "count": 2});
        let bytes = Stored::encode(&core, "Event", "v1");
        let events_kind = kinds::by_kind("events.k8s.io", "v1", "Event").expect("a kind");
        let converted = as_kind(Stored { bytes: bytes.clone(), revision: 7 }, &events_kind).decode();

        assert_eq!(
            (&converted["regarding"]["name"], &converted["note"], &converted["deprecatedCount"]),
            (&json!("x"), &json!("m"), &json!(2))
        );
        assert_eq!(converted["apiVersion"], "events.k8s.io/v1");

        let unconverted =
            as_kind(Stored { bytes: bytes.clone(), revision: 7 }, &kinds::by_kind("", "v1", "Event").expect("a kind"));
        assert_eq!(unconverted.bytes, bytes);
    }

    /// Boats stored as v1beta1 (removed), v1 and v2, all read as v2.
    #[test]
    fn old_objects_are_read_with_current_schema() {
        let version = |name: &str, spec: Value| {
            let schema = json!({"type": "object", "properties": {"spec": {"type": "object", "properties": spec}}});
            json!({"name": name, "served": name == "v2", "storage": name == "v2", "schema": {"openAPIV3Schema": schema}})
        };

        let sail = json!({"type": "string"});
        let mast = json!({"type": "integer", "default": 1});
        let versions =
            [version("v1", json!({"sail": sail, "old": sail})), version("v2", json!({"sail": sail, "mast": mast}))];
        let names = json!({"plural": "boats", "kind": "Boat"});
        let definition = json!({"spec": {"group": "sea.io", "names": names, "versions": versions},
            "status": {"acceptedNames": names, "conditions": [{"type": "Established", "status": "True"}]}});
        let kind = custom_kinds(&Definition::read(definition.to_string().as_bytes()).unwrap()).remove(0);

        let check = |version: &str, spec: Value, expected: Value| {
            let bytes = Stored::encode(&json!({"metadata": {"name": "b"}, "spec": spec}), "Boat", version);
            let converted = as_kind(Stored { bytes: bytes.clone(), revision: 3 }, &kind);
            let object = converted.decode();
            assert_eq!((&object["apiVersion"], &object["spec"]), (&json!("sea.io/v2"), &expected), "{version} {spec}");
            converted.bytes == bytes
        };

        assert!(
            check("sea.io/v2", json!({"sail": "s", "mast": 2}), json!({"sail": "s", "mast": 2})),
            "the stored bytes are unchanged"
        );
        check("sea.io/v2", json!({"sail": "s"}), json!({"sail": "s", "mast": 1}));
        check("sea.io/v1", json!({"sail": "s", "old": "x"}), json!({"sail": "s", "mast": 1}));
        check("sea.io/v1beta1", json!({"sail": "s"}), json!({"sail": "s", "mast": 1}));
    }
}
