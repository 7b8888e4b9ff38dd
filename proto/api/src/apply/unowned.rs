//! Merging a configuration into an object without anybody coming to own it: what mutating policies do.
//!
//! Source: Kubernetes documentation, "Mutating Admission Policy" (`ApplyConfiguration`).

use super::path::Known;
use super::typed;
use crate::schema::{ListOwnership, Shape, TypeDef};
use serde_json::Value;

/// The object with what the configuration says.
///
/// # Errors
/// In upstream's words: a field that the schema does not have, or a place that can only be replaced as a whole; others may have a part in that.
pub fn merge(schema: &TypeDef, live: &Value, applied: &Value) -> Result<Value, String> {
    let known = Known::Type(schema);
    let problems = typed::check(known, applied);
    if !problems.is_empty() {
        return Err(format!("failed to convert patch object to typed object: {}", problems.join(", ")));
    }
    let mut atomic = Vec::new();
    find_atomic(known, applied, "", &mut atomic);
    if !atomic.is_empty() {
        let all = atomic.join(", ");
        return Err(format!("invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {all}"));
    }
    Ok(typed::merge(known, Some(live), Some(applied)).unwrap_or_else(|| live.clone()))
}

fn find_atomic(known: Known<'_>, value: &Value, path: &str, found: &mut Vec<String>) {
    match (known, value) {
        (Known::Type(def), Value::Object(members)) => {
            if def.atomic {
                found.push(path.to_string());
            }
            for (name, member) in members {
                if let Some(field) = def.field(name) {
                    find_atomic(Known::of(&field.shape), member, &format!("{path}.{name}"), found);
                }
            }
        }
        (Known::Shape(Shape::Map(map)), Value::Object(_)) if map.atomic => found.push(path.to_string()),
        (Known::Shape(Shape::List(list)), Value::Array(items)) => {
            if list.ownership == ListOwnership::Atomic {
                found.push(path.to_string());
            }
            for (at, item) in items.iter().enumerate() {
                find_atomic(Known::of(&list.item), item, &format!("{path}[{at}]"), found);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::by_kind;
    use serde_json::json;

    #[test]
    fn what_is_applied_joins_what_is_there() {
        let kind = by_kind("", "v1", "Pod").expect("a kind");
        let schema = kind.schema().expect("a schema");
        let pod = json!({"metadata": {"labels": {"a": "1"}}, "spec": {"containers": [{"name": "c", "image": "x"}]}});
        let check = |applied: Value, expect: Result<Value, &str>| {
            let found = merge(schema, &pod, &applied);
            match expect {
                Ok(expect) => assert_eq!(found, Ok(expect)),
                Err(why) => assert!(found.clone().is_err_and(|found| found.contains(why)), "{found:?}"),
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
