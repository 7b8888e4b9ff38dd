//! JSONPath as Kubernetes uses it: kubectl's output templates, and the simple paths of CRD printer columns.
//!
//! Source: the Kubernetes reference, "JSONPath Support". A path that leads nowhere prints nothing.

use skiff_json::Value;
use std::iter::Peekable;
use std::str::Chars;

/// Maximum nesting of brackets, which bounds the parser's recursion.
const DEPTH_MAX: usize = 8;
/// Maximum nesting of `{range}`, which bounds the recursion of rendering.
const RANGES_MAX: usize = 100;

crate::message_error! {
    /// A JSONPath or template that cannot be parsed.
    InvalidJsonPath
}

/// A simple path, such as `.status.conditions[?(@.type=="Ready")].status`.
///
/// It has no `$`, unions or recursive descent, so it selects each value at most once and its cost is linear.
#[derive(Clone, Debug, PartialEq)]
pub struct JsonPath(Vec<Step>);

impl JsonPath {
    pub fn parse(text: &str) -> Result<JsonPath, InvalidJsonPath> {
        if !text.is_empty() && !text.starts_with(['.', '[']) {
            return Err(format!("a dot is missing before {text:?}").into());
        }
        if text.split("[?(").skip(1).any(|filter| !filter.trim_start().starts_with('@')) {
            return Err(format!("a filter in {text:?} does not start with @").into());
        }

        let steps = parse_path(text)?;
        if !is_simple(&steps) {
            return Err(format!("{text:?} may only have fields, indexes, slices, * and filters").into());
        }
        Ok(JsonPath(steps))
    }

    /// The selected values, in document order.
    pub fn find<'v>(&self, value: &'v Value) -> Vec<&'v Value> {
        walk(&self.0, value, value)
    }

    /// The field names, if the path consists only of fields.
    pub fn fields(&self) -> Option<Vec<&str>> {
        self.0.iter().map(|step| if let Step::Field(name) = step { Some(name.as_str()) } else { None }).collect()
    }
}

fn is_simple(steps: &[Step]) -> bool {
    steps.iter().all(|step| match step {
        Step::Root | Step::Union(_) | Step::Descend | Step::Filter(_, Some((_, Operand::Path(_)))) => false,
        Step::Filter(path, _) => is_simple(path),
        _ => true,
    })
}

/// A template.
#[derive(Clone, Debug, PartialEq)]
pub struct Template(Vec<Node>);

#[derive(Clone, Debug, PartialEq)]
enum Node {
    Text(String),
    Path(Vec<Step>),
    Range(Vec<Step>, Vec<Node>),
}

#[derive(Clone, Debug, PartialEq)]
enum Step {
    /// `$`: the document root, even within a range.
    Root,
    Field(String),
    All,
    Index(i64),
    /// Start, exclusive end and stride.
    Slice(Option<i64>, Option<i64>, i64),
    Union(Vec<Step>),
    /// Recursive descent, including the value itself.
    Descend,
    Filter(Vec<Step>, Option<(String, Operand)>),
}

#[derive(Clone, Debug, PartialEq)]
enum Operand {
    Literal(Value),
    Path(Vec<Step>),
}

impl Template {
    /// Parses a template. A bare path needs no braces.
    pub fn parse(text: &str) -> Result<Template, InvalidJsonPath> {
        let wrapped = if text.contains('{') { text.to_owned() } else { format!("{{{text}}}") };
        let mut rest = wrapped.as_str();
        // Unfinished ranges, the innermost last; the first entry is the template itself.
        let mut ranges: Vec<(Vec<Step>, Vec<Node>)> = vec![(Vec::new(), Vec::new())];

        while !rest.is_empty() {
            let node = match rest.strip_prefix('{') {
                None => {
                    let (text, after) = rest.split_at(rest.find('{').unwrap_or(rest.len()));
                    rest = after;
                    Node::Text(text.to_owned())
                }
                Some(inner) => {
                    let end = find_closing_brace(inner).ok_or_else(|| format!("no }} closes {{{inner}"))?;
                    let action = inner[..end].trim();
                    rest = &inner[end + 1..];
                    if action == "end" {
                        let (path, nodes) =
                            ranges.pop().filter(|_| !ranges.is_empty()).ok_or("{end} without {range}")?;
                        Node::Range(path, nodes)
                    } else if let Some(path) = action.strip_prefix("range ") {
                        if ranges.len() > RANGES_MAX {
                            return Err(format!("more than {RANGES_MAX} ranges are nested").into());
                        }
                        ranges.push((parse_path(path.trim())?, Vec::new()));
                        continue;
                    } else if action.starts_with(['"', '\'']) {
                        Node::Text(parse_literal(action)?)
                    } else {
                        Node::Path(parse_path(action)?)
                    }
                }
            };
            let (_, nodes) = ranges.last_mut().ok_or("{end} without {range}")?;
            nodes.push(node);
        }

        match ranges.pop() {
            Some((_, nodes)) if ranges.is_empty() => Ok(Template(nodes)),
            _ => Err("{range} without {end}".into()),
        }
    }

    pub fn render(&self, value: &Value) -> String {
        let mut out = String::new();
        render(&self.0, value, value, &mut out);
        out
    }
}

/// Finds the closing brace, ignoring braces in quotes.
fn find_closing_brace(text: &str) -> Option<usize> {
    let mut quote = None;
    let mut is_escaped = false;
    for (offset, character) in text.char_indices() {
        match (quote, character) {
            _ if is_escaped => is_escaped = false,
            (_, '\\') => is_escaped = true,
            (None, '}') => return Some(offset),
            (None, '"' | '\'') => quote = Some(character),
            (Some(open), character) if open == character => quote = None,
            _ => {}
        }
    }
    None
}

/// Parses a quoted string with `\n` and `\t` escapes.
fn parse_literal(text: &str) -> Result<String, InvalidJsonPath> {
    let quote = text.chars().next().unwrap_or('"');
    let inner = text
        .strip_prefix(quote)
        .and_then(|rest| rest.strip_suffix(quote))
        .ok_or_else(|| format!("{text} is not closed"))?;
    Ok(inner.replace("\\n", "\n").replace("\\t", "\t").replace("\\\"", "\"").replace("\\\\", "\\"))
}

fn parse_path(text: &str) -> Result<Vec<Step>, InvalidJsonPath> {
    let mut steps = Vec::new();
    let mut chars = text.chars().peekable();
    while let Some(character) = chars.next() {
        match character {
            '$' if steps.is_empty() => steps.push(Step::Root),
            '@' if steps.is_empty() => {}
            '.' if chars.peek() == Some(&'.') => {
                chars.next();
                steps.push(Step::Descend);
                let name = read_field_name(&mut chars);
                if !name.is_empty() {
                    steps.push(name_step(name));
                }
            }
            '.' => {
                let name = read_field_name(&mut chars);
                if !name.is_empty() {
                    steps.push(name_step(name));
                }
            }
            '[' => steps.push(parse_bracket(&read_bracketed(&mut chars, text)?)?),
            character if steps.is_empty() => {
                let name = read_field_name(&mut chars);
                steps.push(name_step(format!("{character}{name}")));
            }
            character => return Err(format!("{character:?} was not expected in the path {text:?}").into()),
        }
    }
    Ok(steps)
}

fn name_step(name: String) -> Step {
    if name == "*" { Step::All } else { Step::Field(name) }
}

/// Reads a field name. A backslash escapes the next character.
fn read_field_name(chars: &mut Peekable<Chars<'_>>) -> String {
    let mut name = String::new();
    while let Some(&character) = chars.peek() {
        match character {
            '.' | '[' => break,
            '\\' => {
                chars.next();
                name.extend(chars.next());
                continue;
            }
            character => name.push(character),
        }
        chars.next();
    }
    name
}

/// Reads up to the matching closing bracket.
fn read_bracketed(chars: &mut Peekable<Chars<'_>>, path: &str) -> Result<String, InvalidJsonPath> {
    let mut depth = 1;
    let mut quote = None;
    let mut text = String::new();
    for character in chars.by_ref() {
        match (quote, character) {
            (Some(open), character) if open == character => quote = None,
            (None, '"' | '\'') => quote = Some(character),
            (None, '[') if depth == DEPTH_MAX => return Err("filters are nested too deeply".into()),
            (None, '[') => depth += 1,
            (None, ']') => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return Ok(text);
        }
        text.push(character);
    }
    Err(format!("no ] closes a [ in the path {path:?}").into())
}

fn parse_bracket(text: &str) -> Result<Step, InvalidJsonPath> {
    let text = text.trim();
    if let Some(filter) = text.strip_prefix("?(").and_then(|rest| rest.strip_suffix(')')) {
        return parse_filter(filter);
    }
    if text == "*" {
        return Ok(Step::All);
    }

    let is_quoted = |quote: char| text.starts_with(quote) && text.ends_with(quote) && text.matches(quote).count() == 2;
    if is_quoted('"') || is_quoted('\'') {
        return Ok(Step::Field(text[1..text.len() - 1].replace('\\', "")));
    }
    if text.contains(',') {
        return Ok(Step::Union(text.split(',').map(parse_bracket).collect::<Result<_, InvalidJsonPath>>()?));
    }

    let number = |part: &str| {
        part.trim().parse::<i64>().ok().ok_or_else(|| format!("[{text}] is not an index, slice or quoted name"))
    };
    if text.contains(':') {
        let bounds: Vec<&str> = text.split(':').collect();
        let bound =
            |i: usize| bounds.get(i).filter(|part| !part.trim().is_empty()).map(|part| number(part)).transpose();
        return Ok(Step::Slice(bound(0)?, bound(1)?, bound(2)?.unwrap_or(1).max(1)));
    }
    Ok(Step::Index(number(text)?))
}

fn parse_filter(text: &str) -> Result<Step, InvalidJsonPath> {
    let Some((left, operator, right)) = split_comparison(text) else {
        return Ok(Step::Filter(parse_path(text.trim())?, None));
    };

    let left = left.trim();
    let right = right.trim();
    let operand = if right.starts_with(['@', '$']) {
        Operand::Path(parse_path(right)?)
    } else if right.starts_with(['"', '\'']) {
        Operand::Literal(Value::String(parse_literal(right)?))
    } else {
        Operand::Literal(
            skiff_json::from_str(right).ok().ok_or_else(|| format!("{right:?} is not a valid comparison value"))?,
        )
    };

    Ok(Step::Filter(parse_path(left)?, Some((operator.to_owned(), operand))))
}

/// Splits a comparison at its first unquoted operator.
fn split_comparison(text: &str) -> Option<(&str, &'static str, &str)> {
    let mut quote = None;
    for (offset, character) in text.char_indices() {
        match quote {
            Some(open) if open == character => quote = None,
            None if character == '"' || character == '\'' => quote = Some(character),
            None => {
                let operator = ["==", "!=", ">=", "<=", ">", "<"].into_iter().find(|op| text[offset..].starts_with(op));
                if let Some(operator) = operator {
                    return Some((&text[..offset], operator, &text[offset + operator.len()..]));
                }
            }
            Some(_) => {}
        }
    }
    None
}

fn render(nodes: &[Node], root: &Value, current: &Value, out: &mut String) {
    for node in nodes {
        match node {
            Node::Text(text) => out.push_str(text),
            Node::Path(steps) => {
                let values: Vec<String> = walk(steps, root, current).into_iter().map(to_text).collect();
                out.push_str(&values.join(" "));
            }
            Node::Range(steps, inner) => {
                for value in walk(steps, root, current) {
                    render(inner, root, value, out);
                }
            }
        }
    }
}

fn to_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

fn walk<'v>(steps: &[Step], root: &'v Value, value: &'v Value) -> Vec<&'v Value> {
    let mut current = vec![value];
    for step in steps {
        current = current.into_iter().flat_map(|value| apply_step(step, root, value)).collect();
    }
    current
}

fn apply_step<'v>(step: &Step, root: &'v Value, value: &'v Value) -> Vec<&'v Value> {
    let children = || -> Vec<&'v Value> {
        match value {
            Value::Array(list) => list.iter().collect(),
            Value::Object(map) => map.values().collect(),
            _ => Vec::new(),
        }
    };

    let list = value.as_array().map_or(&[][..], Vec::as_slice);
    let resolve_index = |index: i64| if index < 0 { index + list.len() as i64 } else { index };
    match step {
        Step::Root => vec![root],
        Step::Field(name) => value.get(name.as_str()).into_iter().collect(),
        Step::All => children(),
        Step::Index(index) => {
            usize::try_from(resolve_index(*index)).ok().and_then(|i| list.get(i)).into_iter().collect()
        }
        Step::Slice(from, to, stride) => {
            let clamp = |bound: i64| resolve_index(bound).clamp(0, list.len() as i64) as usize;
            let from = clamp(from.unwrap_or(0));
            let to = to.map_or(list.len(), clamp);
            list.get(from..to).unwrap_or_default().iter().step_by(*stride as usize).collect()
        }
        Step::Union(steps) => steps.iter().flat_map(|step| apply_step(step, root, value)).collect(),
        Step::Descend => {
            let mut descendants = vec![value];
            for child in children() {
                descendants.extend(apply_step(step, root, child));
            }
            descendants
        }
        Step::Filter(path, test) => {
            children().into_iter().filter(|child| matches(path, test.as_ref(), root, child)).collect()
        }
    }
}

fn matches(path: &[Step], test: Option<&(String, Operand)>, root: &Value, value: &Value) -> bool {
    let left = walk(path, root, value).first().copied();
    let Some((operator, operand)) = test else { return left.is_some() };

    let right = match operand {
        Operand::Literal(value) => Some(value),
        Operand::Path(path) => walk(path, root, value).first().copied(),
    };
    let (Some(left), Some(right)) = (left, right) else { return false };

    let order = match (left.as_f64(), right.as_f64()) {
        (Some(left), Some(right)) => left.partial_cmp(&right),
        _ => left.as_str().zip(right.as_str()).map(|(left, right)| left.cmp(right)),
    };
    match operator.as_str() {
        "==" => left == right || order.is_some_and(std::cmp::Ordering::is_eq),
        "!=" => left != right && order.is_none_or(std::cmp::Ordering::is_ne),
        ">" => order.is_some_and(std::cmp::Ordering::is_gt),
        "<" => order.is_some_and(std::cmp::Ordering::is_lt),
        ">=" => order.is_some_and(std::cmp::Ordering::is_ge),
        _ => order.is_some_and(std::cmp::Ordering::is_le),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn limits_nested_ranges() {
        let nested = |depth| Template::parse(&format!("{}x{}", "{range @}".repeat(depth), "{end}".repeat(depth)));

        assert_eq!(nested(RANGES_MAX).unwrap().render(&json!({})), "x");
        assert!(nested(100_000).is_err());
    }

    #[test]
    fn renders_templates() {
        let value = json!({"items": [
            {"metadata": {"name": "a", "labels": {"app.kubernetes.io/name": "x"}}, "status": {"conditions": [
                {"type": "Ready", "status": "True"}, {"type": "Other", "status": "False"}], "n": 1}},
            {"metadata": {"name": "b"}, "status": {"n": 2}},
            {"metadata": {"name": "c"}, "status": {"n": 3}}], "kind": "List"});

        for (template, expected) in [
            (".kind", "List"),
            ("{.kind}", "List"),
            ("{$.kind}", "List"),
            ("{.items[*].metadata.name}", "a b c"),
            ("{.items[0].metadata.name}-{.items[-1].metadata.name}", "a-c"),
            ("{.items[0:2].metadata.name}", "a b"),
            ("{.items[0,2].metadata.name}", "a c"),
            ("{range .items[*]}{.metadata.name}{\"\\t\"}{.status.n}{\"\\n\"}{end}", "a\t1\nb\t2\nc\t3\n"),
            ("{.items[?(@.status.n>=2)].metadata.name}", "b c"),
            ("{.items[0].status.conditions[?(@.type==\"Ready\")].status}", "True"),
            ("{.items[0].metadata.labels.app\\.kubernetes\\.io/name}", "x"),
            ("{.items[0].metadata.labels['app.kubernetes.io/name']}", "x"),
            ("{.items[?(status.n>=3)].metadata.name}", "c"),
            ("{..name}", "a b c"),
            ("{.items[?(@.metadata.labels)].metadata.name}", "a"),
            ("{range .items[:2]}{$.kind}/{@.metadata.name} {end}", "List/a List/b "),
            ("{.nothing.here}", ""),
            ("{.items[1].metadata}", "{\"name\":\"b\"}"),
            ("{.items[9]}", ""),
        ] {
            assert_eq!(Template::parse(template).unwrap().render(&value), expected, "{template}");
        }
    }

    #[test]
    fn rejects_malformed_templates() {
        for template in ["{.a", "{range .a}", "{end}", "{.a[}", "{.a[x]}", "{\"x}", "{.a[?(@.b==x)]}"] {
            assert!(Template::parse(template).is_err(), "{template}");
        }
    }

    #[test]
    fn paths_lead_to_values() {
        let object = json!({
            "metadata": {"labels": {"app.kubernetes.io/name": "x"}},
            "spec": {"list": ["p", "q", "r"], "n": 5, "maps": [{"a": 1, "k": "x"}, {"a": 2, "k": "y"}, {"k": "z)]"}]},
            "status": {"conditions": [{"type": "X", "status": "False"}, {"type": "Ready", "status": "True"}]},
        });

        let check = |path: &str, expected: &[Value]| {
            let found: Vec<Value> = JsonPath::parse(path).expect(path).find(&object).into_iter().cloned().collect();
            assert_eq!(found, expected, "{path}");
        };

        check(".spec.n", &[json!(5)]);
        check(".spec.none.deeper", &[]);
        check(r".metadata.labels.app\.kubernetes\.io/name", &[json!("x")]);
        check(".metadata.labels['app.kubernetes.io/name']", &[json!("x")]);
        check(".spec.list[0]", &[json!("p")]);
        check(".spec.list[-1]", &[json!("r")]);
        check(".spec.list[-4]", &[]);
        check(".spec.list[7]", &[]);
        check(".spec.list[1:]", &[json!("q"), json!("r")]);
        check(".spec.list[5:2]", &[]);
        check(".spec.list[*]", &[json!("p"), json!("q"), json!("r")]);
        check(r#".status.conditions[?(@.type=="Ready")].status"#, &[json!("True")]);
        check(".status.conditions[?(@.type == 'Ready')].status", &[json!("True")]);
        check(".spec.maps[?(@.a)].k", &[json!("x"), json!("y")]);
        check(".spec.maps[?(@.a>1)].k", &[json!("y")]);
        check(".spec.maps[?(@.k!='x')].k", &[json!("y"), json!("z)]")]);
        check(".spec.maps[?(@.k=='z)]')].k", &[json!("z)]")]);
        check(".", std::slice::from_ref(&object));
    }

    #[test]
    fn rejects_invalid_simple_paths() {
        for text in [
            "spec",
            ".spec..x",
            ".spec[",
            ".spec[x]",
            ".a[?(b)]",
            ".a[?(@.b==x)]",
            ".a['b]",
            ".a[0,0]",
            &"[?(@".repeat(100_000),
        ] {
            assert!(JsonPath::parse(text).is_err(), "{text}");
        }

        assert_eq!(JsonPath::parse(".spec.a").unwrap().fields(), Some(vec!["spec", "a"]));
        assert_eq!(JsonPath::parse(".spec[0]").unwrap().fields(), None);
    }
}
