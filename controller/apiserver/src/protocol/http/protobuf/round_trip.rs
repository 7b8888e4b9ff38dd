//! Protobuf round-trip tests. Every built-in kind with every schema field must survive a round trip, which shows that
//! the table is complete and correctly typed. Bodies written by Go must be reproduced byte for byte.

use super::read::decode;
use super::response::{document, has_kind};
use skiff_api::kinds;
use skiff_api::schema;
use skiff_json::{Map, Value, json};

/// Maximum recursion of a type within itself.
const ROUNDS_MAX: usize = 2;

/// An object with all fields. `within`: the types around it.
fn sample(def: &schema::TypeDef, within: &mut Vec<String>) -> Value {
    within.push(def.name.to_string());
    let mut out = Map::new();
    // An embedded object's type follows from its field, so upstream omits apiVersion and kind.
    let is_object = def.fields.iter().any(|field| field.name == "metadata");
    for field in def.fields.iter().filter(|field| !is_object || !["apiVersion", "kind"].contains(&&*field.name)) {
        if let Some(value) = value(&field.shape, within) {
            out.insert(field.name.to_string(), value);
        }
    }
    within.pop();
    Value::Object(out)
}

fn value(shape: &schema::Shape, within: &mut Vec<String>) -> Option<Value> {
    Some(match shape {
        // A free-form JSON field may be a schema.
        schema::Shape::Any => json!({"type": "x"}),
        schema::Shape::String => json!("x"),
        schema::Shape::Duration => json!("30s"),
        schema::Shape::Bytes => json!("eA=="),
        schema::Shape::Int32 | schema::Shape::Int64 | schema::Shape::IntOrString => json!(-7),
        schema::Shape::Number => json!(1.5),
        schema::Shape::Bool => json!(true),
        schema::Shape::Time => json!("2026-01-02T03:04:05Z"),
        schema::Shape::MicroTime => json!("2026-01-02T03:04:05.000006Z"),
        schema::Shape::Quantity => json!("1"),
        schema::Shape::Object(def) => {
            let def = def.get();
            if within.iter().filter(|name| **name == def.name).count() >= ROUNDS_MAX {
                return None;
            }
            sample(def, within)
        }
        schema::Shape::Map(map) => json!({"a": value(&map.value, within)?, "b": value(&map.value, within)?}),
        schema::Shape::List(list) => json!([value(&list.item, within)?, value(&list.item, within)?]),
    })
}

/// The errors in a kind's table entry.
fn faults(kind: &skiff_api::Kind) -> Vec<String> {
    let Some(def) = kind.schema().filter(|_| has_kind(kind)) else {
        return vec!["the table has no such message".into()];
    };
    let mut object = sample(def, &mut Vec::new());
    object["apiVersion"] = json!(kind.api_version());
    object["kind"] = json!(kind.kind);
    let Some(document) = document(object.to_string().as_bytes()) else { return vec!["it cannot be written".into()] };
    match decode(&document) {
        Ok(found) => differences("", &object, &found),
        Err(why) => vec![format!("{why:?}")],
    }
}

/// Where the two differ.
fn differences(at: &str, expected: &Value, found: &Value) -> Vec<String> {
    match (expected, found) {
        (Value::Object(expected), Value::Object(found)) => {
            let extra = found.keys().filter(|name| !expected.contains_key(*name));
            let extra = extra.map(|name| format!("{at}.{name} is unexpected"));
            let inner = expected.iter().flat_map(|(name, value)| {
                differences(&format!("{at}.{name}"), value, found.get(name).unwrap_or(&Value::Null))
            });
            inner.chain(extra).collect()
        }
        (Value::Array(expected), Value::Array(found)) if expected.len() == found.len() => {
            expected.iter().zip(found).flat_map(|(expected, found)| differences(at, expected, found)).collect()
        }
        _ if expected == found => Vec::new(),
        _ => vec![format!("{at} is {found} instead of {expected}")],
    }
}

#[test]
fn every_built_in_kind_round_trips() {
    let mut found = Vec::new();
    for kind in kinds::builtin().served() {
        found.extend(faults(kind).into_iter().map(|fault| format!("{} {}: {fault}", kind.api_version(), kind.kind)));
    }
    assert!(found.is_empty(), "\n{}", found.join("\n"));
}

#[test]
fn kubectl_bodies_round_trip_exactly() {
    let lines: Vec<&str> = include_str!("kubectl.txt").lines().filter(|line| !line.starts_with('#')).collect();
    for recorded in lines.chunks(2) {
        let [command, hex] = recorded else { panic!("a command without its bytes") };
        let digits: Vec<u8> = hex.chars().filter_map(|digit| digit.to_digit(16)).map(|digit| digit as u8).collect();
        let bytes: Vec<u8> = digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect();
        let object = decode(&bytes).unwrap_or_else(|why| panic!("{command}: {why}"));
        let written = document(object.to_string().as_bytes()).unwrap_or_default();
        assert_eq!(written, bytes, "{command}: {object}");
    }
    assert!(lines.len() > 30);
}
