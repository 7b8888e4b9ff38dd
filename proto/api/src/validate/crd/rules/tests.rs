//! Tests for the validation of CEL rules in CRDs.

use super::*;
use skiff_json::json;

/// The errors for a schema, as path and message.
fn errors(schema: &Value) -> Vec<(String, String)> {
    let mut errors = Vec::new();
    check(&mut errors, &[(schema, Path::new("s"))]);
    errors.iter().map(|error| (error.field.clone(), error.body())).collect()
}

/// Asserts one error with this path and message fragment, or none.
fn assert_error(schema: &Value, expected: Option<(&str, &str)>) {
    let reported = errors(schema);
    match expected {
        None => assert_eq!(reported, [], "{schema}"),
        Some((place, message)) => {
            let is_reported =
                reported.len() == 1 && reported[0].0 == format!("s{place}") && reported[0].1.contains(message);
            assert!(is_reported, "{schema}: {reported:?}");
        }
    }
}

fn object() -> Value {
    json!({"type": "object", "properties": {
        "name": {"type": "string", "maxLength": 10},
        "namespace": {"type": "string", "maxLength": 10},
        "count": {"type": "integer", "nullable": true},
        "size": {"x-kubernetes-int-or-string": true},
        "at": {"type": "string", "format": "date-time"},
        "free": {"x-kubernetes-preserve-unknown-fields": true},
        "labels": {"type": "object", "maxProperties": 5, "additionalProperties": {"type": "string", "maxLength": 10}},
        "tags": {"type": "array", "maxItems": 5, "items": {"type": "string", "maxLength": 10}},
        "inner": {"type": "object", "properties": {"a-b": {"type": "boolean"}}},
        "other": {"type": "object", "properties": {"a-b": {"type": "boolean"}}},
    }})
}

/// A schema of an object whose field `spec` has one rule.
fn with_rule(rule: Value) -> Value {
    let mut spec = object();
    spec["x-kubernetes-validations"] = json!([rule]);
    json!({"type": "object", "properties": {"spec": spec}})
}

const AT: &str = ".properties[spec].x-kubernetes-validations[0]";

#[test]
fn rules_are_typed_by_their_schema() {
    let check = |rule: &str, message: Option<&str>| {
        let path = format!("{AT}.rule");
        assert_error(&with_rule(json!({"rule": rule})), message.map(|message| (path.as_str(), message)));
    };

    check("self.count > 1 && self.name.startsWith('a') && !has(self.inner.a__dash__b)", None);
    check("self.__namespace__ != '' && self.namespace != ''", None);
    check("self.size == 1 || self.size == '10%' || int(self.size) > 1", None);
    check("self.at < timestamp('2027-01-01T00:00:00Z') && self.at.getHours() > 1", None);
    check("self.labels.all(k, self.labels[k] != '') && 'a' in self.labels && self.labels.a == 'b'", None);
    check("self.tags.exists(t, t == self.name) && self.tags[0] == 'a' && self.tags.size() < 3", None);
    check("self.inner == oldSelf.inner && self.count == null && self.count < 1.5", None);
    check("self.?name.orValue('x') == 'y' && self.?inner.?a__dash__b.orValue(true)", None);
    check("type(self.count) == int && dyn(self.count) == 'a'", None);

    check("self.none == 1", Some("compilation failed: ERROR: <input>:1:5: undefined field 'none'"));
    check("has(self.none)", Some("undefined field 'none'"));
    check("self.free.a == 1", Some("undefined field 'free'"));
    check("self.inner['a-b']", Some("no overload of '_[_]' takes '(object, string)'"));
    check("self.metadata.name == 'a'", Some("undefined field 'metadata'"));
    check("self.count + 'a' == 'b'", Some("no overload of '_+_' takes '(int, string)'"));
    check("self.count == 'a'", Some("no overload of '_==_' takes '(int, string)'"));
    check("self.inner == self.other", Some("no overload of '_==_'"));
    check("self.at == '2027-01-01T00:00:00Z'", Some("takes '(timestamp, string)'"));
    check("self.inner.all(k, k != '')", Some("only a list or a map can be iterated"));
    check("self.name.size().startsWith('a')", Some("no overload of 'startsWith'"));
    check("other.name == ''", Some("undeclared reference to 'other'"));
    check("self.count", Some("the rule must return true or false"));
    check("self.count +", Some("compilation failed: "));

    let message = r#"Invalid value: {"Rule":"self.count","Message":"","MessageExpression":"","Reason":null,"FieldPath":"","OptionalOldSelf":null}: the rule"#;
    check("self.count", Some(message));
}

#[test]
fn root_objects_expose_name_fields() {
    let check = |rule: &str, message: Option<&str>| {
        let rules = json!([{"rule": rule}]);
        let root = json!({"type": "object", "x-kubernetes-validations": rules, "properties": {"metadata": {"type": "object"}}});
        assert_error(&root, message.map(|message| (".x-kubernetes-validations[0].rule", message)));
        let embedded = json!({"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true,
            "x-kubernetes-validations": rules});
        let within = json!({"type": "object", "properties": {"e": embedded}});
        assert_error(&within, message.map(|message| (".properties[e].x-kubernetes-validations[0].rule", message)));
    };

    check("self.metadata.name.startsWith('a') && self.kind != '' && self.apiVersion != ''", None);
    check("has(self.metadata.generateName)", None);
    check("has(self.metadata.labels)", Some("undefined field 'labels'"));
}

#[test]
fn validates_rule_fields() {
    let check = |rule: Value, expected: Option<(&str, &str)>| {
        let expected = expected.map(|(key, message)| (format!("{AT}.{key}"), message));
        assert_error(&with_rule(rule), expected.as_ref().map(|(path, message)| (path.as_str(), *message)));
    };

    check(json!({"rule": "true", "reason": "FieldValueInvalid", "fieldPath": ".inner['a-b']"}), None);
    check(json!({"rule": " "}), Some(("rule", "Required value: rule is not specified")));
    check(json!({"rule": "true ||\ntrue"}), Some(("message", "a rule of several lines needs a message")));
    check(json!({"rule": "true ||\ntrue", "message": "no"}), None);
    check(json!({"rule": "true", "message": "a\nb"}), Some(("message", "must be a single line")));
    check(json!({"rule": "true", "message": "  "}), Some(("message", "has only white space")));
    check(
        json!({"rule": "true", "reason": "Odd"}),
        Some(("reason", r#"Unsupported value: "Odd": supported values: "FieldValueDuplicate", "FieldValueForbidden""#)),
    );
    check(json!({"rule": "true", "fieldPath": ".none"}), Some(("fieldPath", "must be a valid path")));
    check(json!({"rule": "true", "messageExpression": "'no ' + self.name"}), None);
    check(json!({"rule": "true", "messageExpression": "'%d'.format([self.count])"}), None);
    check(
        json!({"rule": "true", "messageExpression": "self.tags"}),
        Some(("messageExpression", "the expression must return a string")),
    );
    check(
        json!({"rule": "true", "messageExpression": "self.none"}),
        Some(("messageExpression", "messageExpression compilation failed: ERROR: <input>:1:5: undefined field 'none'")),
    );

    check(json!({"rule": "self.name == oldSelf.name"}), None);
    check(json!({"rule": "oldSelf.hasValue() || self.name != ''", "optionalOldSelf": true}), None);
    check(json!({"rule": "oldSelf.name.orValue('') == ''", "optionalOldSelf": true}), None);
    check(
        json!({"rule": "self.name != ''", "optionalOldSelf": false}),
        Some(("optionalOldSelf", "Invalid value: false: applies only to a rule that uses oldSelf")),
    );
}

#[test]
fn old_self_requires_correlatable_items() {
    let check = |list: Value, expected: Option<&str>| {
        let mut list = list;
        let item = json!({"type": "object", "required": ["k"], "properties": {"k": {"type": "string", "maxLength": 5}},
            "x-kubernetes-validations": [{"rule": "self.k == oldSelf.k"}]});
        list["type"] = "array".into();
        list["maxItems"] = 5.into();
        list["items"] = item;

        let schema = json!({"type": "object", "properties": {"l": list}});
        let message = "Invalid value: \"self.k == oldSelf.k\": oldSelf is unavailable below s.properties[l], whose items have no keys to find their old values by";
        assert_error(&schema, expected.map(|place| (place, message)));
    };

    let path = ".properties[l].items.x-kubernetes-validations[0].rule";
    check(json!({"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"]}), None);
    check(json!({"x-kubernetes-list-type": "atomic"}), Some(path));
    check(json!({"x-kubernetes-list-type": "set"}), Some(path));
    check(json!({}), Some(path));
}

#[test]
fn enforces_cost_budget() {
    let text = |rules: Value| json!({"type": "string", "x-kubernetes-validations": rules});
    let list = |items: Value| json!({"type": "array", "items": items});
    let object_with = |schema: Value| json!({"type": "object", "properties": {"x": schema}});
    let rule = |rule: &str| json!([{"rule": rule}]);

    assert_error(&object_with(text(rule("self.contains('a') && self.matches('^a+$')"))), None);

    let path = ".properties[x].items.x-kubernetes-validations[0].rule";
    // Both the number of strings and their length are bounded only by the request size.
    let reported = errors(&object_with(list(text(rule("self.contains('a')")))));
    let places: Vec<&str> = reported.iter().map(|(place, _)| place.trim_start_matches('s')).collect();
    assert_eq!(places, [path, path, ""], "{reported:?}");
    assert!(reported[0].1.starts_with("Forbidden: estimated rule cost is more than 100x the limit"), "{reported:?}");
    assert!(reported[2].1.contains("the estimated cost of all the schema's rules is"));

    let mut limited = list(text(rule("self.contains('a')")));
    limited["maxItems"] = 10.into();
    assert_error(&object_with(limited), None);

    // The length of a number converted to a string is unknown.
    let reported =
        super::tests::errors(&with_rule(json!({"rule": "true", "messageExpression": "'got ' + string(self.count)"})));
    assert_eq!(reported[0].0, format!("s{AT}.messageExpression"));
    assert!(reported[0].1.starts_with("Forbidden: estimated messageExpression cost is more than"), "{reported:?}");

    // Each rule is within its limit, but the total is not.
    let texts = vec![json!({"rule": "self.matches('^[a-z0-9]+([-a-z0-9]*[a-z0-9]+)?$')"}); 60];
    let reported = super::tests::errors(&object_with(text(json!(texts))));
    assert_eq!(reported.len(), 5, "{reported:?}");
    assert!(reported[0].1.contains("is among the most expensive rules"), "{reported:?}");
}

#[test]
fn rejects_rules_on_untyped_values() {
    let unseen = json!({"type": "array", "items": {"x-kubernetes-preserve-unknown-fields": true},
        "x-kubernetes-validations": [{"rule": "self.size() < 5"}]});
    let schema = json!({"type": "object", "properties": {"x": unseen}});
    assert_error(
        &schema,
        Some((".properties[x].x-kubernetes-validations", "Internal error: internal error: failed to construct")),
    );
}

/// Validation terminates with bounded output for any input.
#[test]
fn pathological_rules_terminate() {
    let check = |schema: &Value| {
        let size: usize = errors(schema).iter().map(|(_, message)| message.len()).sum();
        // Errors quote the rule and its source line.
        assert!(size < 100_000 + 3 * schema.to_string().len(), "{size}");
    };

    let rule = |rule: String| check(&with_rule(json!({"rule": rule})));
    rule(vec!["self.name != 'a'"; 500].join(" && "));
    rule(vec!["none(a)"; 1000].join(" && "));
    rule(format!("[{}].size() > 0", vec!["a"; 2000].join(",")));
    rule(format!("{}true{}", "self.tags.all(x, ".repeat(80), ")".repeat(80)));
    rule(format!("{}1{} != 1", "{'a': ".repeat(100), "}".repeat(100)));
    rule(format!("self{}", ".name".repeat(5000)));
    rule("x".repeat(200_000));
    rule(format!("[1]{}.size() > 0", ".map(a, {a: a})".repeat(60)));

    let wrong = json!([{"rule": "self.none == 1"}]);
    let mut deep = json!({"type": "string", "x-kubernetes-validations": wrong});
    for _ in 0..60 {
        deep = json!({"type": "object", "properties": {"a b": deep}, "x-kubernetes-validations": wrong});
    }
    check(&deep);

    let limits = json!({"type": "array", "maxItems": i64::MAX, "items": {"type": "string", "maxLength": i64::MAX,
        "x-kubernetes-validations": [{"rule": "self.matches(self) && self.replace('', self) != ''"}]}});
    check(&json!({"type": "object", "properties": {"x": limits}}));

    let limits = json!({"type": "array", "maxItems": -5, "items": {"type": "string", "maxLength": 1.5e300}});
    check(
        &json!({"type": "object", "properties": {"x": limits}, "x-kubernetes-validations": [{"rule": "self.x == []"}]}),
    );
}
