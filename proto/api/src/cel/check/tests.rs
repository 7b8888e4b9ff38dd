//! Tests for the CEL type checker.

use super::*;
use skiff_json::{Value, json};

fn names() -> Declarations<'static> {
    let spec =
        Type::object("Spec", vec![("replicas", Type::Int), ("paused", Type::Bool), ("args", Type::list(Type::String))]);
    let object = Type::object("Object", vec![("spec", spec), ("labels", Type::map(Type::String)), ("any", Type::Dyn)]);
    vec![("object".into(), object), ("free".into(), Type::Dyn), ("variables.n".into(), Type::Int)]
}

#[test]
fn infers_result_types() {
    for (text, expected) in [
        ("object.spec.replicas + variables.n", "int"),
        ("object.spec.args.map(a, a.size())", "list(int)"),
        ("object.spec.args.filter(a, a != '')", "list(string)"),
        ("object.spec.args.all(a, a.startsWith('-')) && has(object.spec.paused)", "bool"),
        ("object.spec.args.exists_one(a, a == '')", "bool"),
        ("object.labels.all(name, value, name != value)", "bool"),
        ("object.labels['a'] + 'b'", "string"),
        ("object.?spec.replicas.orValue(3)", "int"),
        ("object.any.other + 1", "int"),
        ("free.all(x, x > 1) ? 'a' : 'b'", "string"),
        ("free ? free : 'b'", "dyn"),
        ("url('/a').getQuery()['b']", "dyn"),
        ("quantity('1').add(1).compareTo(quantity('2'))", "int"),
        ("object.?labels[?'a'].orValue('') == free.?a.b[?0].orValue('')", "bool"),
        ("{'a': 1}", "map(string, int)"),
        ("Object{spec: Object.spec{replicas: 3}}", "Object"),
        ("[JSONPatch{op: 'add', path: '/a', value: 1}]", "list(JSONPatch)"),
        ("null", "null"),
        ("optional.of(1)", "optional_type(int)"),
        ("math.greatest(1, 2) + [math.ceil(1.5)].size()", "int"),
    ] {
        let found = crate::cel::compile_typed(text, &names()).map(|(_, found)| found.to_string());
        assert_eq!(found.as_deref(), Ok(expected), "{text}");
    }
}

#[test]
fn reports_errors_with_positions() {
    let check = |text: &str, expected: &str| {
        let found = crate::cel::compile_typed(text, &names()).map(|(_, found)| found.to_string());
        assert_eq!(found.as_ref().map_err(String::as_str), Err(expected), "{text}");
    };
    check(
        "objekt.a == 1",
        "ERROR: <input>:1:1: undeclared reference to 'objekt' (in container '')\n | objekt.a == 1\n | ^",
    );
    check(
        "true &&\nobject.spec.none == 1",
        "ERROR: <input>:2:12: undefined field 'none'\n | object.spec.none == 1\n | ...........^",
    );

    let message = "ERROR: <input>:1:22: no overload of '_+_' takes '(int, string)'\n \
        | object.spec.replicas + 'a'\n | .....................^";
    check("object.spec.replicas + 'a'", message);

    let message = "ERROR: <input>:1:13: invalid matches argument\n | 'a'.matches('[')\n | ............^";
    check("'a'.matches('[')", message);

    let message = "ERROR: <input>:1:5: undeclared reference to 'none' (in container '')\n | none(1)\n | ....^";
    check("none(1)", message);
}

/// A CRD schema with one field of each type.
fn declared() -> crate::cel::Declared {
    let text = json!({"type": "string"});
    let number = json!({"type": "integer"});
    let list = |item: &Value| json!({"type": "array", "items": item});
    let map = |value: &Value| json!({"type": "object", "additionalProperties": value});
    let object = |properties: Value| json!({"type": "object", "properties": properties});
    let format = |format: &str| json!({"type": "string", "format": format});
    let pair = object(json!({"k": text, "v": text, "v2": text, "k.": text}));
    let free = json!({"x-kubernetes-preserve-unknown-fields": true});
    let open = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true, "properties": {"known": number}});

    let schema = object(json!({
        "int": number, "double": {"type": "number"}, "text": text, "other": text, "bytes": format("byte"), "flag": {"type": "boolean"},
        "wait": format("duration"), "day": format("date"), "at": format("date-time"), "choice": {"type": "string", "enum": ["a", "b"]},
        "ints": list(&number), "texts": list(&text), "pairs": list(&pair), "lists": list(&list(&pair)),
        "labels": map(&text), "counts": map(&number), "maps": map(&map(&text)), "objects": map(&pair), "either": {"x-kubernetes-int-or-string": true},
        "a1": object(json!({"b1": object(json!({"c1": number}))})), "open": open, "opens": list(&open), "holders": list(&object(json!({"free": free}))),
        "embedded": {"type": "object", "x-kubernetes-embedded-resource": true},
    }));
    crate::cel::Declared::read(&schema, true).expect("an object")
}

/// Source: the rules that the upstream tests expect to be valid.
#[test]
fn accepts_rules_that_upstream_accepts() {
    let declared = declared();
    let names = vec![("self".to_string(), declared.kind()), ("oldSelf".to_string(), declared.kind())];

    for rule in [
        "self.int == self.int && self.int != 9223372036854775807 && type(self.int) == int && self.int + 1 == 2 + 1",
        "double(self.int) < self.double && self.int < int(self.double) && type(self.double) == double && self.double == 1.0",
        "double(5) < 10.0 && 5 < int(10.0) && self.int < self.double && self.int < 1.5",
        "size(self.text) == 12 && self.text.charAt(3) == 'k' && self.text.indexOf('o', 2) == 2 && type(self.text) == string",
        "self.text.replace(' ', 'x', 1) == 'a' && self.text.split(' ', 2) == ['a', 'b'] && self.text.substring(4, 10).trim() == 'b'",
        "!self.text.matches('^[0-9]*$') && self.text.upperAscii() == 'A' && self.text == '''a\nb'''",
        "self.bytes == b'AB' && type(self.bytes) == bytes && size(self.bytes) == 2",
        "self.wait == duration('1h2m') + duration('3s4ms') && self.wait.getHours() == 1 && type(self.wait) == google.protobuf.Duration",
        "self.day == timestamp('1997-07-16T00:00:00.000Z') && self.day.getDate() == 16 && type(self.day) == google.protobuf.Timestamp",
        "self.at == timestamp('2011-08-18T00:00:00.000+01:00') + duration('19h3m37s10ms') && self.at.getDate('01:00') == 18",
        "self.choice == 'a' && self.choice in ['a', 'b']",
        "bytes(self.text) == self.bytes && string(self.int) == self.text && string(self.bytes) == self.text && string(self.double) == '10.5'",
        "duration(self.text) == self.wait && timestamp(self.text) == self.at && string(self.at) == self.text && string(self.day) == self.text",
        "1 in self.ints && self.ints[0] in self.ints && self.ints + self.ints == [1, 2] && self.ints + [4, 5] == [1]",
        "self.texts == ['c', 'b', 'a'] && 'a' in self.texts && self.texts + ['c', 'd'] == ['a']",
        "self.lists[0] == self.lists[1] && self.lists[0] + self.lists[2] == self.lists[2]",
        "self.lists[0] == [self.lists[0][0], self.lists[0][1]] && size(self.lists[0] + [self.lists[3][0]]) == 3",
        "self.labels == {'k1': 'a', 'k2': 'b'} && 'k1' in self.labels && !('k3' in self.labels)",
        "self.pairs[0] == self.pairs[1] && has(self.pairs[0].v) && self.lists[0][0].k__dot__ == '1'",
        "!(has(self.a1.b1) && has(self.a1.b1.c1))",
        "!has(self.counts.a) && self.counts.all(k, self.counts[k] > 0) && size(self.counts.filter(k, self.counts[k] > 1)) == 1",
        "self.pairs.exists_one(m, m.k == 'a3') && self.pairs.map(m, m.v).exists(v, v == 'b1')",
        "self.pairs.map(m, has(m.v2) && m.v2 == 'z', m.v2).size() == 1",
        "self.pairs.filter(m, has(m.v2) && m.v2 == 'z').map(m, m.v2).size() == 1",
        "size(self.ints.filter(e, e % 2 == 0)) == 3 && self.ints.map(e, e * 20).filter(e, e > 50).exists(e, e == 60)",
        "self.kind == 'Pod' && self.metadata.name == 'foo' && self.metadata.generateName == 'a'",
        "self.embedded.kind == 'Pod' && self.embedded.metadata.name == 'foo' && has(self.embedded)",
        "type(self.either) == int ? self.either == 1 : self.either == '25%'",
        "self.either != 'some string' && self.either != 1 && self.either != ['anything']",
        r"type(self.either) == string && self.either.matches(r'(\d+(\.\d+)?%)')",
        "type(self.either) == int ? self.int <= self.either : double(self.int) / double(self.int) >= double(self.either.replace('%', '')) / 100.0",
        "has(self.open) && self.opens.size() == 5 && self.opens[0] != self.opens[1] && self.open.known == 1",
        "self.holders[0] != self.holders[1]",
        "type(self.text) != null_type && type(self.labels['a']) == null_type",
        "type(self) == type(self) && type(self.objects['k1']) == type(self.objects['k2'])",
        "self.maps['x']['y'] == 'b' && self.objects['k'].v == 'c' && self.lists[0].exists(e, e.k == '3' && e.v == 'i')",
        "self == oldSelf && self.a1 == oldSelf.a1 && self.pairs.all(p, p in oldSelf.pairs)",
    ] {
        let found = crate::cel::BatchCompiler::enter(|compiler| {
            compiler.analyze(rule, &names, &declared).map(|found| found.kind.to_string())
        });
        assert_eq!(found.flatten().as_deref(), Ok("bool"), "{rule}");
    }
}
