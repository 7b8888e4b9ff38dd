//! Tests that compare cost estimates with the reference server's, for schemas with and without size limits.

use crate::cel::{BatchCompiler, Declared};
use skiff_json::{Value, json};

/// The schema for a type or string format.
fn plain(kind: &str) -> Value {
    match kind {
        "int-or-string" => json!({"x-kubernetes-int-or-string": true}),
        "duration" | "date" | "date-time" | "byte" => json!({"type": "string", "format": kind}),
        _ => json!({"type": kind}),
    }
}

fn list(item: Value) -> Value {
    json!({"type": "array", "items": item})
}

fn map(value: Value) -> Value {
    json!({"type": "object", "additionalProperties": value})
}

/// An object with two strings, one of them required.
fn object() -> Value {
    let text = plain("string");
    json!({"type": "object", "required": ["required"], "properties": {"required": text, "optional": text}})
}

fn cost(schema: &Value, rule: &str) -> u64 {
    let root = Declared::read(schema, false).expect("a schema");
    let names = ["self", "oldSelf"].map(|name| (name.to_string(), root.kind())).into();
    let found =
        BatchCompiler::enter(|compiler| compiler.analyze(rule, &names, &root).map(|analysis| analysis.cost_max));
    found.flatten().unwrap_or_else(|why| panic!("{rule}: {why}"))
}

/// Sets a size limit at the top level of the schema.
fn limited(mut schema: Value, max: u64) -> Value {
    let key = match schema["type"].as_str() {
        Some("array") => "maxItems",
        Some("object") => "maxProperties",
        _ => "maxLength",
    };
    schema[key] = max.into();
    schema
}

#[test]
fn estimates_match_upstream() {
    let check = |schema: Value, rule: &str, expected: u64, max: u64, expect_limited: u64| {
        assert_eq!(cost(&schema, rule), expected, "{schema} {rule}");
        assert_eq!(cost(&limited(schema.clone(), max), rule), expect_limited, "{schema} with {max}: {rule}");
    };

    let all = "self.all(x, true)";
    check(list(plain("number")), all, 4_718_591, 10, 32);
    check(list(plain("string")), all, 3_145_727, 20, 62);
    check(list(plain("boolean")), all, 1_887_437, 5, 17);
    check(list(list(plain("number"))), all, 3_145_727, 100, 302);
    check(list(plain("int-or-string")), all, 4_718_591, 10, 32);
    check(list(plain("duration")), all, 2_359_295, 5, 17);
    check(list(plain("date")), all, 725_936, 15, 47);
    check(list(plain("date-time")), all, 428_963, 25, 77);
    check(map(plain("number")), all, 1_348_169, 10, 32);
    check(map(plain("string")), all, 1_179_647, 3, 11);
    check(map(plain("boolean")), all, 943_718, 100, 302);
    check(map(plain("duration")), all, 1_048_577, 5, 17);
    check(map(plain("date")), all, 524_288, 10, 32);
    check(map(plain("date-time")), all, 349_526, 25, 77);
    check(map(object()), all, 428_963, 20, 62);
    check(map(map(plain("number"))), all, 1_179_647, 10, 32);
    check(list(plain("number")), "self.all(x, x == 0.0)", 6_291_454, 3 * 1024 * 2048, 25_165_826);
    check(plain("string"), "self.contains('test')", 314_574, 10, 5);
    check(plain("string"), "self.startsWith('test')", 2, 15, 2);
    check(plain("string"), "size(self + 'hello') > size('hello')", 314_578, 4, 7);
    check(plain("string"), "self.matches('x')", 314_574, 50, 22);
    check(plain("string"), "''.matches('(((((((((())))))))))[0-9]')", 7, 10, 7);
    check(plain("string"), "self.matches('')", 1, 100, 1);
    check(plain("string"), "self.find('[0-9]+') == ''", 629_147, 10, 11);
    check(plain("string"), "self.lowerAscii() == 'lower!'", 314_575, 10, 6);
    check(plain("string"), "self == 'x'", 2, 0, 1);
    check(plain("byte"), "self == b'x'", 2, 0, 1);
    check(list(plain("number")), "self[1] == 0.0", 2, 5000, 2);
    check(list(plain("string")), "self[1] == self[1]", 314_577, 8, 314_577);
    check(list(plain("int-or-string")), "self[0] == 5", 3, 10, 3);
    check(list(object()), "self[0] == null", 2, 422, 2);
    check(list(list(plain("number"))), "self[0][0] == -1.0", 3, 51, 3);
    check(list(map(plain("number"))), "self.all(x, x.y == 25.2)", 6_291_452, 12, 74);
    check(list(map(plain("number"))), "self[0].x > 2.0", 4, 3000, 4);
    check(list(plain("duration")), "self[0].getHours() == 2", 4, 525, 4);
    check(map(plain("integer")), "oldSelf.size() == self.size()", 5, 10, 5);
    check(map(plain("date-time")), "self['a'] == self['b']", 8, 7, 8);
    check(list(map(object())), "self.all(x, x['y'].required == 'z')", 7_340_027, 10, 72);
}

#[test]
fn nested_size_limits_apply() {
    let text = |max: Option<u64>| max.map_or(plain("string"), |max| limited(plain("string"), max));
    let check = |schema: Value, rule: &str, expected: u64| assert_eq!(cost(&schema, rule), expected, "{schema} {rule}");

    check(list(plain("string")), "self.join(' ') == 'aa bb'", 329_853_068_905);
    check(limited(list(text(Some(10))), 10), "self.join(' ') == 'aa bb'", 43);
    check(list(plain("string")), "self.isSorted() == true", 329_854_432_052);
    check(limited(list(text(Some(10))), 10), "self.isSorted() == true", 52);
    check(map(plain("string")), "self.all(x, x.contains(self[x]))", 2_752_507);
    check(limited(map(text(Some(10))), 10), "self.all(x, x.contains(self[x]))", 72);

    let replacing = |max: Option<u64>| {
        let properties = json!({"str": text(max), "before": text(Some(2)), "after": text(Some(4))});
        json!({"type": "object", "properties": properties})
    };
    check(replacing(None), "self.str.replace(self.before, self.after) == 'does not matter'", 629_154);
    check(replacing(Some(4)), "self.str.replace(self.before, self.after) == 'does not matter'", 12);

    let splitting =
        |max: Option<u64>| json!({"type": "object", "properties": {"str": text(max), "separator": text(max)}});
    check(splitting(None), "self.str.split(self.separator) == []", 629_160);
    check(splitting(Some(10)), "self.str.split(self.separator) == []", 22);

    let choices = json!({"type": "string", "enum": ["A", "B", "C", "LongValue"]});
    check(choices.clone(), "self.contains('A')", 2);
    check(limited(choices, 1000), "self.contains('A')", 401);
}

/// Nested loops multiply the cost. Literals do not.
#[test]
fn nested_loops_multiply_cost() {
    let numbers = limited(list(plain("number")), 10);
    assert_eq!(cost(&numbers, "self.all(x, self.all(y, true))"), 352);
    assert_eq!(cost(&numbers, "self.all(x, self.all(y, self.all(z, true)))"), 3552);
    assert!(cost(&list(plain("number")), "self.all(x, self.all(y, true))") > 10_000_000);
    assert!(cost(&plain("string"), "['a', 'b'].all(x, ['c', 'd'].exists(y, x == y))") < 200);

    // A two-variable loop costs no more than a one-variable loop.
    let one = "self.all(i, self.size() > 1)";
    let two = "self.all(i, v, self.size() > 1)";
    assert!(cost(&numbers, two) <= cost(&numbers, one));
    assert!(cost(&numbers, "self.exists_one(i, v, v > 1.0)") <= cost(&numbers, "self.exists_one(v, v > 1.0)"));
    assert!(cost(&numbers, "self.transformList(i, v, v) == []") <= cost(&numbers, "self.map(v, v) == []"));

    // The length of a number converted to a string is unknown.
    assert!(cost(&plain("integer"), "'a' + string(self) == ''") > 10_000_000);
    assert!(cost(&plain("integer"), "'a %d'.format([self]) == ''") < 100);
}
