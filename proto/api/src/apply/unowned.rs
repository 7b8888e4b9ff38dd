//! Server-side apply merge without field ownership, used by mutating admission policies.
//!
//! Source: Kubernetes documentation, "Mutating Admission Policy" (`ApplyConfiguration`).

use super::path::SchemaRef;
use super::typed;
use crate::schema::{ListOwnership, Shape, TypeDef};
use skiff_json::Value;

/// Merges the applied configuration into the object.
///
/// # Errors
/// Fails if a field is not in the schema, or if the configuration sets an atomic value, which other managers may have
/// contributed to.
pub fn merge(schema: &TypeDef, live: &Value, applied: &Value) -> Result<Value, String> {
    let schema_ref = SchemaRef::Type(schema);
    let problems = typed::check(schema_ref, applied);
    if !problems.is_empty() {
        return Err(format!("the patch does not fit the object's schema: {}", problems.join(", ")));
    }

    let mut atomic = Vec::new();
    find_atomic(schema_ref, applied, "", &mut atomic);
    if !atomic.is_empty() {
        let atomic_paths = atomic.join(", ");
        return Err(format!(
            "invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {atomic_paths}"
        ));
    }

    Ok(typed::merge(schema_ref, Some(live), Some(applied)).unwrap_or_else(|| live.clone()))
}

fn find_atomic(schema_ref: SchemaRef<'_>, value: &Value, path: &str, atomic_paths: &mut Vec<String>) {
    match (schema_ref, value) {
        (SchemaRef::Type(def), Value::Object(members)) => {
            if def.atomic {
                atomic_paths.push(path.to_string());
            }
            for (name, member) in members {
                if let Some(field) = def.field(name) {
                    find_atomic(SchemaRef::of(&field.shape), member, &format!("{path}.{name}"), atomic_paths);
                }
            }
        }
        (SchemaRef::Shape(Shape::Map(map)), Value::Object(_)) if map.atomic => atomic_paths.push(path.to_string()),
        (SchemaRef::Shape(Shape::List(list)), Value::Array(items)) => {
            if list.ownership == ListOwnership::Atomic {
                atomic_paths.push(path.to_string());
            }
            for (index, item) in items.iter().enumerate() {
                find_atomic(SchemaRef::of(&list.item), item, &format!("{path}[{index}]"), atomic_paths);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::by_kind;
    use skiff_json::json;

    #[test]
    fn merges_configuration_into_live_object() {
        let kind = by_kind("", "v1", "Pod").expect("a kind");
        let schema = kind.schema().expect("a schema");
        let pod = json!({"metadata": {"labels": {"a": "1"}}, "spec": {"containers": [{"name": "c", "image": "x"}]}});

        let check = |applied: Value, expected: Result<Value, &str>| {
            let found = merge(schema, &pod, &applied);
            match expected {
                Ok(expected) => assert_eq!(found, Ok(expected)),
                Err(fragment) => assert!(found.clone().is_err_and(|found| found.contains(fragment)), "{found:?}"),
            }
        };

        check(
            json!({"metadata": {"labels": {"b": "2"}}, "spec": {"containers": [{"name": "d", "image": "y"}]}}),
            Ok(json!({"metadata": {"labels": {"a": "1", "b": "2"}},
                "spec": {"containers": [{"name": "c", "image": "x"}, {"name": "d", "image": "y"}]}})),
        );
        check(json!({"spec": {"none": 1}}), Err(".spec.none: field not declared in schema"));

        let command = json!({"spec": {"containers": [{"name": "c", "command": ["sh"]}]}});
        check(command, Err("may not mutate atomic arrays, maps or structs: .spec.containers[0].command"));
    }
}
