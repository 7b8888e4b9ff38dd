//! Tests that evaluate typical CEL expressions over `self`.

use super::*;
use skiff_json::json;

fn evaluate(text: &str) -> Result<EvalResult, String> {
    let object = json!({"name": "abc", "n": 5, "f": 1.5, "list": [1, 2, 3], "at": "2026-01-02T03:04:05Z", "wait": "90s",
        "a-b": {"c/d": 1}, "namespace": "x", "url": "https://example.com:80/p?q=1&q=2", "size": "1Gi", "ip": "10.0.0.1",
        "labels": {"a": "1", "b": "2"}});
    let mut scope = Scope::new(UNITS);
    scope.set("self", from_json(&object, &Untyped));
    Program::compile(text, &["self"])?.run(&scope)
}

/// Asserts that every expression is true.
fn assert_all_true(texts: &[&str]) {
    for text in texts {
        assert_eq!(evaluate(text), Ok(EvalResult::Bool(true)), "{text}");
    }
}

#[test]
fn evaluates_common_expressions() {
    assert_all_true(&[
        "self.name.startsWith('a') && self.n > 4",
        "has(self.name) && !has(self.none)",
        "self.list.all(x, x > 0) && self.list.exists(x, x == 2) && self.list.exists_one(x, x == 2)",
        "self.list.map(x, x * 2).filter(x, x > 3).size() == 2",
        "duration(self.wait) > duration('1m') && duration('1m') < duration('2h')",
        "timestamp(self.at) < timestamp('2027-01-01T00:00:00Z')",
        "self.a__dash__b.c__slash__d == 1 && self['a-b']['c/d'] == 1 && self.?a__dash__b.hasValue()",
        "self.__namespace__ == 'x' && self.namespace == 'x'",
        "self.name.lowerAscii() == 'abc' && self.name.matches('^[a-z]+$') && matches(self.name, 'b')",
        "self.?none.orValue('y') == 'y'",
        "self.f == 1.5 && type(self.n) == int && 1 in self.list && 'a' in self.labels",
        "['a', 'b'].join(',') == 'a,b' && 'a,b'.split(',') == ['a', 'b'] && 'aba'.replace('a', 'x', 1) == 'xba'",
        "'%s is %d'.format(['a', 1]) == 'a is 1' && math.greatest([1, 2]) == 2",
        "'a1b22'.find('[0-9]+') == '1' && 'a1b22'.findAll('[0-9]+') == ['1', '22'] && 'a1b2'.findAll('[0-9]', 1) == ['1']",
        "[1, 2, 3].isSorted() && [1, 2, 3].sum() == 6 && [3, 1].min() == 1 && [3, 1].max() == 3",
        "[1, 2, 1].indexOf(1) == 0 && [1, 2, 1].lastIndexOf(1) == 2 && [1].indexOf(5) == -1 && [2, 1].sort() == [1, 2]",
        "sets.contains([1, 2], [2]) && sets.equivalent([1, 2, 2], [2, 1]) && !sets.intersects([1], [2])",
        "[3, 1, 2].sortBy(x, -x) == [3, 2, 1]",
    ]);
}

#[test]
fn supports_two_variable_comprehensions() {
    assert_all_true(&[
        "self.list.all(i, v, v == i + 1) && self.labels.exists(k, v, k == 'b' && v == '2')",
        "self.labels.existsOne(k, v, v == '1') && !self.labels.exists_one(k, v, k != 'z')",
        "self.list.transformList(i, v, i * v) == [0, 2, 6] && self.list.transformList(i, v, i > 0, v) == [2, 3]",
        "self.labels.transformMap(k, v, k + v) == {'a': 'a1', 'b': 'b2'}",
        "self.labels.transformMap(k, v, k != 'a', v) == {'b': '2'}",
        "self.labels.transformMapEntry(k, v, {v: k}) == {'1': 'a', '2': 'b'}",
        "self.list.all(i, v, self.labels.all(k, w, i < 3 && w != ''))",
    ]);
    assert!(evaluate("self.list.all(i.x, v, true)").unwrap_err().contains("expected the name of a variable"));
}

#[test]
fn provides_kubernetes_functions() {
    assert_all_true(&[
        "isURL(self.url) && url(self.url).getScheme() == 'https' && url(self.url).getHostname() == 'example.com'",
        "!isURL('zz') && url(self.url).getPort() == '80' && url(self.url).getEscapedPath() == '/p'",
        "url(self.url).getQuery() == {'q': ['1', '2']} && url('/a?b=c%20d+e').getQuery()['b'] == ['c d e']",
        "quantity(self.size).isGreaterThan(quantity('500Mi')) && isQuantity('5') && !isQuantity('x')",
        "quantity('2').compareTo(quantity('2000m')) == 0 && quantity('2') == quantity('2000m')",
        "quantity('50k').add(quantity('20k')) == quantity('70k') && quantity('50k').sub(20) == quantity('49980')",
        "quantity('50k').asInteger() == 50000 && !quantity('0.5').isInteger() && quantity('0.5').asApproximateFloat() == 0.5",
        "quantity('-5').sign() == -1",
        "isIP(self.ip) && !isIP('10.0.0') && !isIP('::ffff:1.2.3.4') && ip(self.ip).family() == 4 && string(ip('::1')) == '::1'",
        "ip.isCanonical('2001:db8::abcd') && !ip.isCanonical('2001:DB8::ABCD') && ip('127.0.0.1').isLoopback()",
        "ip('169.254.1.1').isLinkLocalUnicast() && ip('8.8.8.8').isGlobalUnicast() && ip('224.0.0.1').isLinkLocalMulticast()",
        "cidr('10.0.0.0/8').containsIP(self.ip) && !cidr('10.0.0.0/8').containsIP(ip('11.0.0.1')) && isCIDR('::/0')",
        "cidr('10.0.0.0/8').containsCIDR('10.1.0.0/16') && !cidr('10.1.0.0/16').containsCIDR(cidr('10.0.0.0/8'))",
        "cidr('10.0.0.7/8').masked() == cidr('10.0.0.0/8') && cidr('10.0.0.7/8').ip() == ip('10.0.0.7') && cidr('::1/128').prefixLength() == 128",
        "semver('1.2.3').isLessThan(semver('1.10.0')) && semver('1.0.0-alpha.1').compareTo(semver('1.0.0')) == -1",
        "isSemver('1.0.0-rc.1+b5') && !isSemver('v1.0') && isSemver('v1.0', true) && semver('v01.01', true).minor() == 1",
        "!format.dns1123Label().validate('a-b').hasValue() && format.dns1123Label().validate('A').value().size() == 1",
        "format.named('uuid').value().validate('x').hasValue() && !format.named('other').hasValue()",
        "!format.uuid().validate('123e4567-e89b-12d3-a456-426614174000').hasValue() && format.date().validate('2021-13-01').hasValue()",
        "jsonpatch.escapeKey('k8s.io/a~b') == 'k8s.io~1a~0b'",
    ]);
}

/// The expected messages come from the reference server and cel-go.
#[test]
fn errors_match_upstream_messages() {
    let check = |text: &str, expected: &str| assert_eq!(evaluate(text), Err(expected.into()), "{text}");
    check("self.none == 1", "no such key: none");
    check("self.n / 0 == 1", "division by zero");
    check("self.list[7] == 1", "index out of bounds: 7");
    check("self.n + 'a' == 'b'", "no such overload");
    check("self.n > 'a'", "no such overload");
    let undeclared =
        "ERROR: <input>:1:11: undeclared reference to 'other' (in container '')\n | self.a == other.b\n | ..........^";
    check("self.a == other.b", undeclared);
    check("int('x') == 1 || self.none", "no such key: none");
    assert!(evaluate("self.").is_err());
}

#[test]
fn cost_limit_stops_expensive_expressions() {
    let large = |n: usize| {
        let mut scope = Scope::new(UNITS);
        scope.set("self", from_json(&json!({"list": vec![1; n], "text": "a".repeat(n)}), &Untyped));
        scope
    };
    let loops = "self.list.all(a, self.list.all(b, self.list.all(c, self.list.all(d, a + b + c + d > 0))))";
    let evaluate = |text: &str, n: usize| Program::compile(text, &["self"]).unwrap().run(&large(n));

    assert_eq!(evaluate(loops, 5), Ok(EvalResult::Bool(true)));
    assert_eq!(evaluate("self.list.all(a, self.list.exists_one(b, b == a) || true)", 300), Ok(EvalResult::Bool(true)));

    let doubled = format!("[self.text]{}.size() > 0", ".map(x, x + x)".repeat(40));
    let copied = format!("[self.text]{}.size() > 0", ".map(x, [x, x, x, x, x, x, x, x])".repeat(30));
    for text in [
        loops,
        &doubled,
        &copied,
        "self.text.replace('a', self.text) != ''",
        "[self.text].map(ip, ip.replace('a', ip)).size() > 0",
        "self.list.map(x, 'a').join(self.text).size() > 0",
        "lists.range(1000000).map(x, lists.range(1000000)).size() > 0",
        "self.list.map(x, lists.range(5000).distinct()).size() > 0",
        "self.list.all(a, self.text.matches('(a*)*b') || true)",
        "self.list.all(a, lists.range(1000000).size() > 0)",
        "self.list.all(a, self.text.size() > 0 && self.text <= self.text)",
        "self.list.exists(a, self.list.exists(b, self.list.exists(c, false))) || true",
    ] {
        let error = evaluate(text, 20_000).expect_err("it costs too much");
        assert!(error == COST_LIMIT_EXCEEDED || error == BUDGET_EXHAUSTED, "{}: {error}", &text[..text.len().min(80)]);
    }
}

/// Runs expressions at the [`depth`] limit on a thread with a server's stack size.
#[test]
fn deep_expressions_do_not_overflow_stack() {
    for text in [
        vec!["1"; 240].join("+"),
        format!("{}1{}", "(".repeat(90), ")".repeat(90)),
        format!("{}1{}", "[".repeat(90), "]".repeat(90)),
        format!("dyn(self){}", ".name".repeat(240)),
        format!("{}true", "!".repeat(240)),
        format!("self.list{}", ".map(x, x)".repeat(60)),
        format!("{}true{}", "self.list.all(x, ".repeat(60), ")".repeat(60)),
    ] {
        let _ = evaluate(&text);
    }
}

/// Each variable is shallow but references the previous one.
#[test]
fn limits_variable_reference_depth() {
    let programs: Vec<(String, Result<Program, String>)> = (0..2000)
        .map(|n| (format!("v{n}"), if n == 0 { "1".into() } else { format!("variables.v{} + 1", n - 1) }))
        .map(|(name, text)| (name, Program::compile(&text, &[VARIABLES])))
        .collect();

    let mut scope = Scope::new(UNITS);
    programs.iter().for_each(|(name, program)| scope.define(name, program));
    let evaluate = |text: &str| Program::compile(text, &[VARIABLES]).unwrap().run(&scope);

    assert!(evaluate("variables.v1999 == 2000").unwrap_err().contains("variables are nested too deeply"));
    assert_eq!(evaluate("variables.v200 == 201"), Ok(EvalResult::Bool(true)));
}

#[test]
fn limits_regex_size() {
    assert_all_true(&[
        "'a-b'.matches('^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$')",
        "'x'.matches('^.{1,1000}$')",
        "!'٣'.matches('[0-9]') && !'٣'.matches(r'\\d')",
    ]);

    for pattern in ["((a{1000}){1000}){1000}", "(.{200}){200}", "a{1000000}"] {
        let error = evaluate(&format!("'aaa'.matches('{pattern}')")).unwrap_err();
        assert!(error.starts_with("error parsing regexp: "), "{pattern}: {error}");
    }
}

#[test]
fn variables_are_lazy_and_cached() {
    let compile = |text: &str| Program::compile(text, &["self", VARIABLES]);
    let programs = [
        ("twice", compile("self.n * 2")),
        ("more", compile("variables.twice + 1")),
        ("size", compile("quantity('1Gi')")),
        ("wrong", compile("self.none")),
        ("unread", compile("self.")),
    ];

    let mut scope = Scope::new(UNITS);
    scope.set("self", from_json(&json!({"n": 2}), &Untyped));
    programs.iter().for_each(|(name, program)| scope.define(name, program));
    let check = |text: &str, expected: Result<EvalResult, &str>| {
        assert_eq!(compile(text).unwrap().run(&scope), expected.map_err(String::from), "{text}");
    };

    check("variables.more == 5 && variables.twice == 4", Ok(EvalResult::Bool(true)));
    check("variables.size.isGreaterThan(quantity('1Mi'))", Ok(EvalResult::Bool(true)));
    check("true || variables.wrong", Ok(EvalResult::Bool(true)));
    check("variables.wrong == 1", Err("composited variable \"wrong\" fails to evaluate: no such key: none"));
    check("variables.other == 1", Err("no such key: other"));
    assert!(compile("variables.unread").unwrap().run(&scope).unwrap_err().contains("fails to compile"));
}

#[test]
fn constructs_objects() {
    let program = Program::compile(
        "Object{metadata: Object.metadata{labels: {'a': 'b'}}, spec: Object.spec{?replicas: optional.of(3), ?x: optional.none(), list: [JSONPatch{op: 'add'}]}}",
        &[],
    );

    let object = program.unwrap().evaluate(&Scope::new(UNITS), to_json);
    let expected = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"replicas": 3, "list": [{"op": "add"}]}});
    assert_eq!(object, Ok(expected));
}

/// Extreme numbers and sizes must not panic or exhaust memory.
#[test]
fn extreme_numbers_are_safe() {
    for text in [
        "lists.range(9223372036854775807).size() > 0",
        "lists.range(3000000000).size() > 0",
        "lists.range(-5).size() == 0",
        "'%.2000000000f'.format([1.5]) != ''",
        "'%.2000000000e'.format([1.5]) != ''",
        "'%.99999999999999999999f'.format([1.5]) != ''",
        "'a'.substring(9223372036854775807) == ''",
        "'a'.substring(-1, 5) == ''",
        "'ä'.substring(0, 1) == 'ä' && 'ä'.charAt(1) == ''",
        "[1].slice(5, 2) == []",
        "[1].slice(-9223372036854775808, 9223372036854775807) == []",
        "[[1]].flatten(9223372036854775807) == [1]",
        "-9223372036854775808 / -1 == 0",
        "-9223372036854775808 % -1 == 0",
        "-(-9223372036854775808) == 0",
        "math.abs(-9223372036854775808) == 0",
        "math.bitShiftLeft(1, 9223372036854775807) == 0",
        "math.bitShiftRight(1, -1) == 0",
        "int(1e300) == 0",
        "int(0.0 / 0.0) == 0",
        "uint(-1) == 0u",
        "timestamp(9223372036854775807) > timestamp(0)",
        "timestamp('9999-12-31T23:59:59Z') + duration('99999999999s') > timestamp(0)",
        "timestamp('0001-01-01T00:00:00Z') - duration('99999999999s') < timestamp(0)",
        "timestamp(0).getHours('nowhere') == 0",
        "timestamp(0).getHours('+99:99') == 0",
        "duration('99999999999999999999h') > duration('1s')",
        "duration(9223372036854775807) + duration(9223372036854775807) > duration('1s')",
        "[duration(9223372036854775807), duration(9223372036854775807)].sum() > duration('1s')",
        "[9223372036854775807, 1].sum() == 0",
        "quantity('9e999999999') == quantity('1')",
        "quantity('1e-999999999') == quantity('1')",
        "quantity('99999999999999999999999999999999999999999999999Ei').asInteger() == 0",
        "quantity('9223372036854775807').add(quantity('9223372036854775807Ei')).isInteger()",
        "quantity('1').sub(-9223372036854775808).asApproximateFloat() > 0.0",
        "semver('99999999999999999999999.0.0').major() == 0",
        "url('http://[::1').getHostname() == ''",
        "url('/%zz%e4').getEscapedPath() == '' && url('/?%zä=%').getQuery() == {}",
        "cidr('::/0').containsIP('1.1.1.1') && cidr('0.0.0.0/0').masked() == cidr('0.0.0.0/0')",
        "cidr('10.0.0.0/99').prefixLength() == 1",
        "'abc'.findAll('', 9223372036854775807) == []",
        "'abc'.findAll('', -9223372036854775808) == []",
        "'abc'.split('', -9223372036854775808) == []",
        "'abc'.replace('', 'x', 9223372036854775807) == ''",
        "['a'][-9223372036854775808] == ''",
        "'a'.lastIndexOf('b', 9223372036854775807) == 0 || 'a'.indexOf('b', -1) == 0",
        "{1: 1, 1u: 2}.size() == 1",
    ] {
        let _ = evaluate(text);
    }
}
