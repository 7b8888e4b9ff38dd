//! Tests that schema validation errors match those of kube-apiserver 1.36.

use super::Constraints;
use skiff_json::{Value, json};

fn errors(schema: &Value, value: &Value) -> String {
    let mut errors = Vec::new();
    Constraints::read(schema).check(value, None, &mut errors);
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

/// Each case has a schema for field `x`, a value and the expected errors.
#[test]
fn each_constraint_reports_upstream_message() {
    let check = |schema: Value, x: Value, expected: &str| {
        let root = json!({"type": "object", "properties": {"x": schema}});
        assert_eq!(errors(&root, &json!({"x": x})), expected, "{schema} {x}");
    };

    let typed = |mut schema: Value, kind: &str| {
        schema["type"] = kind.into();
        schema
    };
    let text = |schema| typed(schema, "string");
    let integer = |schema| typed(schema, "integer");

    check(text(json!({})), json!(5), r#"x: Invalid value: "integer": x in body must be of type string: "integer""#);
    check(text(json!({})), json!(null), r#"x: Invalid value: "null": x in body must be of type string: "null""#);
    check(text(json!({"nullable": true})), json!(null), "");
    check(text(json!({"enum": ["a", "b"]})), json!("c"), r#"x: Unsupported value: "c": supported values: "a", "b""#);
    check(
        text(json!({"pattern": "^[a-z]+$"})),
        json!("A1"),
        r#"x: Invalid value: "A1": x in body should match '^[a-z]+$'"#,
    );
    check(
        text(json!({"minLength": 2})),
        json!("\u{e9}"),
        "x: Invalid value: \"\u{e9}\": x in body should be at least 2 chars long",
    );
    check(text(json!({"maxLength": 4})), json!("abcde"), "x: Too long: may not be more than 4 bytes");
    check(text(json!({"maxLength": 1})), json!("\u{e9}"), "");
    check(
        text(json!({"format": "ipv4"})),
        json!("1.2.3"),
        r#"x: Invalid value: "1.2.3": x in body must be of type ipv4: "1.2.3""#,
    );

    check(
        integer(json!({"minimum": 1})),
        json!(0),
        "x: Invalid value: 0: x in body should be greater than or equal to 1",
    );
    check(
        integer(json!({"minimum": 0, "exclusiveMinimum": true})),
        json!(0),
        "x: Invalid value: 0: x in body should be greater than 0",
    );
    check(
        integer(json!({"maximum": 10})),
        json!(11),
        "x: Invalid value: 11: x in body should be less than or equal to 10",
    );
    check(integer(json!({"multipleOf": 5})), json!(7), "x: Invalid value: 7: x in body should be a multiple of 5");
    check(integer(json!({})), json!(2.0), "");
    check(
        integer(json!({})),
        json!(1.5),
        r#"x: Invalid value: "number": x in body must be of type integer: "number"; <nil>: Invalid value: "": Checked value must be of type integer (default format) in x"#,
    );
    check(
        integer(json!({"format": "int32"})),
        json!(4_294_967_296_i64),
        r#"<nil>: Invalid value: "": Checked value must be of type integer with format int32 in x"#,
    );
    check(
        integer(json!({"format": "int32", "maximum": 4_294_967_295_i64})),
        json!(5),
        r#"<nil>: Invalid value: "": Maximum boundary value must be of type integer with format int32 in x"#,
    );

    let int_or_string = json!({"x-kubernetes-int-or-string": true});
    check(int_or_string.clone(), json!("50%"), "");
    check(
        int_or_string,
        json!(1.5),
        r#"x: Invalid value: "number": x in body must be of type integer,string: "number""#,
    );

    let list = |rest: Value| {
        let mut list = json!({"type": "array", "items": {"type": "integer"}});
        list.as_object_mut().unwrap().extend(rest.as_object().unwrap().clone());
        list
    };
    check(list(json!({"minItems": 1})), json!([]), "x: Invalid value: 0: x in body should have at least 1 items");
    check(list(json!({"maxItems": 2})), json!([1, 2, 3]), "x: Too many: 3: must have at most 2 items");
    check(
        list(json!({})),
        json!(["x"]),
        r#"x[0]: Invalid value: "string": x[0] in body must be of type integer: "string""#,
    );
    check(list(json!({"x-kubernetes-list-type": "set"})), json!([1, 2, 1]), "x[2]: Duplicate value: 1");

    let map = json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"], "items": {"type": "object", "required": ["k"]}});
    check(map.clone(), json!([{"k": "a", "v": 1}, {"k": "a"}]), r#"x[1]: Duplicate value: {"k":"a"}"#);
    check(map, json!([{"v": 1}]), "x[0].k: Required value");

    let members = json!({"type": "object", "maxProperties": 2, "additionalProperties": {"type": "integer"}});
    check(members.clone(), json!({"a": 1, "b": 2, "c": 3}), "x: Too many: 3: must have at most 2 items");
    check(members, json!({"a": "x"}), r#"x.a: Invalid value: "string": x.a in body must be of type integer: "string""#);

    let embedded = json!({"type": "object", "x-kubernetes-embedded-resource": true});
    check(embedded, json!({"metadata": {}}), "x.apiVersion: Required value; x.kind: Required value");
}

#[test]
fn compositions_report_closest_match() {
    let check = |composition: Value, value: Value, expected: &str| {
        let mut schema = json!({"type": "object", "properties": {"a": {"type": "string"}, "b": {"type": "string"}}});
        schema.as_object_mut().unwrap().extend(composition.as_object().unwrap().clone());
        let root = json!({"type": "object", "properties": {"x": schema}});
        assert_eq!(errors(&root, &json!({"x": value})), expected, "{composition} {value}");
    };

    let both = || json!([{"required": ["a"]}, {"required": ["b"]}]);
    let nil = "<nil>: Invalid value: \"\": \"x\" must";
    check(json!({"oneOf": both()}), json!({"a": "1"}), "");
    check(
        json!({"oneOf": both()}),
        json!({}),
        &format!("{nil} validate one and only one schema (oneOf). Found none valid; x.a: Required value"),
    );
    check(
        json!({"oneOf": both()}),
        json!({"a": "1", "b": "2"}),
        &format!("{nil} validate one and only one schema (oneOf). Found 2 valid alternatives"),
    );
    check(
        json!({"anyOf": both()}),
        json!({}),
        &format!("{nil} validate at least one schema (anyOf); x.a: Required value"),
    );
    check(
        json!({"allOf": both()}),
        json!({"a": "1"}),
        &format!("x.b: Required value; {nil} validate all the schemas (allOf)"),
    );
    check(json!({"not": {"required": ["a"]}}), json!({"a": "1"}), &format!("{nil} not validate the schema (not)"));
    check(json!({"not": {"required": ["a"]}}), json!({"b": "1"}), "");
}

/// After a schema becomes stricter, unrelated updates may retain invalid values.
#[test]
fn unchanged_values_are_ratcheted() {
    let item =
        json!({"type": "object", "properties": {"k": {"type": "string"}, "v": {"type": "integer", "maximum": 1}}});
    let schema = json!({"type": "object", "required": ["new"], "properties": {
        "a": {"type": "string", "maxLength": 1}, "b": {"type": "string", "maxLength": 1},
        "l": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"], "items": item}}});
    let old = json!({"a": "long", "b": "long", "l": [{"k": "x", "v": 9}, {"k": "y", "v": 1}]});

    let check = |new: Value, expected: &[&str]| {
        let mut errors = Vec::new();
        Constraints::read(&schema).check(&new, Some(&old), &mut errors);
        assert_eq!(errors.iter().map(|e| e.field.as_str()).collect::<Vec<_>>(), expected, "{new}");
    };

    check(old.clone(), &[]);
    check(json!({"a": "long", "b": "longer", "new": 1}), &["b"]);
    check(json!({"new": 1, "l": [{"k": "y", "v": 5}, {"k": "x", "v": 9}]}), &["l[0].v"]);
    check(json!({"a": "long"}), &["new"]);
}

/// Transition rules run on every update. Other rules run only on changed values.
#[test]
fn only_transition_rules_run_on_unchanged_values() {
    let rules = json!([{"rule": "self.phase != 'Adrift'", "message": "late"}, {"rule": "oldSelf.phase != 'Sunk'", "message": "sunk"}]);
    let spec =
        json!({"type": "object", "properties": {"phase": {"type": "string"}}, "x-kubernetes-validations": rules});
    let item = json!({"type": "object", "properties": {"spec": spec}});
    let schema = json!({"type": "object", "properties": {"spec": spec, "fleet": {"type": "array", "items": item}}});

    let check = |before: &str, after: &str, expected: &[&str]| {
        let object =
            |phase: &str, n: i64| json!({"n": n, "spec": {"phase": phase}, "fleet": [{"spec": {"phase": "Adrift"}}]});
        let mut errors = Vec::new();
        Constraints::read(&schema).check(&object(after, 2), Some(&object(before, 1)), &mut errors);
        assert_eq!(errors.iter().map(|e| e.detail.as_str()).collect::<Vec<_>>(), expected, "{before} {after}");
    };

    check("Up", "Up", &[]);
    check("Adrift", "Adrift", &[]);
    check("Up", "Adrift", &["late"]);
    check("Sunk", "Sunk", &["sunk"]);
    check("Sunk", "Adrift", &["late", "sunk"]);
}

/// Nested alternatives: each level evaluates everything below it twice.
#[test]
fn exponential_schema_terminates() {
    let mut schema = json!({"required": ["none"]});
    for _ in 0..40 {
        schema = json!({"oneOf": [schema.clone(), {"required": ["x"]}], "anyOf": [schema, {"required": ["y"]}]});
        if schema.to_string().len() > 1_000_000 {
            break;
        }
    }

    let messages = errors(&schema, &json!({}));
    assert!(messages.len() < 10_000_000, "{}", messages.len());
}

/// A keyword whose value has the wrong type constrains nothing.
#[test]
fn malformed_schemas_are_ignored() {
    type TypeCheck = fn(&Value) -> bool;

    let odd_values = [json!(7), json!(-1), json!(1e300), json!(null), json!([]), json!("x"), json!({"a": 1})];
    let keywords: [(&[&str], TypeCheck); 4] = [
        (&["type", "format", "pattern"], Value::is_string),
        (&["properties", "items", "additionalProperties", "not"], Value::is_object),
        (&["enum", "required", "anyOf"], Value::is_array),
        (&["minLength", "maxItems", "multipleOf", "minimum"], Value::is_number),
    ];

    for (keys, has_right_type) in keywords {
        for (key, odd) in keys.iter().flat_map(|key| odd_values.iter().map(move |odd| (*key, odd))) {
            for value in [json!({}), json!([1, "x"]), json!("text"), json!(5), json!(1.5)] {
                let found = errors(&json!({ key: odd }), &value);
                assert!(found.is_empty() || has_right_type(odd), "{key}: {odd} rejects {value}: {found}");
            }
        }
    }
}

#[test]
fn rules_name_map_keys_in_brackets_and_set_items_are_not_ratcheted() {
    let ruled = json!({"type": "string", "x-kubernetes-validations": [{"rule": "self != 'bad'"}]});

    let check = |x: Value, new: Value, old: Value, expected: &str| {
        let mut errors = Vec::new();
        let schema = json!({"type": "object", "properties": {"x": x}});
        Constraints::read(&schema).check(&json!({"x": new}), Some(&json!({"x": old})), &mut errors);
        assert_eq!(errors.first().map(|error| error.field.as_str()), Some(expected), "{x}");
    };

    let map = |values: &Value| json!({"type": "object", "additionalProperties": values});
    let set = |items: &Value| json!({"type": "array", "x-kubernetes-list-type": "set", "items": items});
    let listed = json!({"type": "string", "enum": ["good"]});

    check(map(&ruled), json!({"foo": "bad"}), json!({}), "x[foo]");
    check(map(&listed), json!({"foo": "bad"}), json!({}), "x.foo");
    for items in [ruled, listed] {
        check(set(&items), json!(["bad", "good"]), json!(["bad"]), "x[0]");
    }
}
