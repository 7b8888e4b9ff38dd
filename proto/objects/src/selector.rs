//! Label selectors, in query form (`a in (b,c),!d,e!=f`) and object form.
//!
//! Both parse to the same list of requirements. Source: the Kubernetes documentation on labels and selectors.

use crate::quote::go_quote;
use skiff_json::{Map, Value};
use skiff_types::meta::names;

/// All requirements must match. An empty selector matches everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LabelSelector {
    requirements: Vec<Requirement>,
    /// The selector of an absent `LabelSelector` object: matches no object.
    matches_nothing: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Requirement {
    key: String,
    operator: Operator,
    /// Sorted.
    values: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Operator {
    In,
    NotIn,
    Equals,
    NotEquals,
    Exists,
    DoesNotExist,
    GreaterThan,
    LessThan,
}

/// An invalid selector, with the error message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SelectorError(pub String);

impl LabelSelector {
    pub fn everything() -> Self {
        Self::default()
    }

    pub fn nothing() -> Self {
        LabelSelector { matches_nothing: true, ..Self::default() }
    }

    /// Parses the query form.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        let parsed = Parser::new(text).requirements();
        let mut requirements =
            parsed.map_err(|error| SelectorError(format!("unable to parse requirement: {error}")))?;
        requirements.sort();
        Ok(LabelSelector { requirements, matches_nothing: false })
    }

    /// Reads a `LabelSelector` object: null or absent selects nothing, `{}` everything.
    pub fn from_json(selector: &Value) -> Result<Self, SelectorError> {
        let Some(map) = selector.as_object() else { return Ok(Self::nothing()) };
        let mut requirements = Vec::new();
        for (key, value) in map.get("matchLabels").and_then(Value::as_object).into_iter().flatten() {
            let value = value.as_str().unwrap_or_default().to_string();
            requirements.push(Requirement { key: key.clone(), operator: Operator::In, values: vec![value] });
        }

        for term in map.get("matchExpressions").and_then(Value::as_array).into_iter().flatten() {
            let text = |key: &str| term.get(key).and_then(Value::as_str).unwrap_or_default();
            let operator = match text("operator") {
                "In" => Operator::In,
                "NotIn" => Operator::NotIn,
                "Exists" => Operator::Exists,
                "DoesNotExist" => Operator::DoesNotExist,
                "Gt" => Operator::GreaterThan,
                "Lt" => Operator::LessThan,
                other => {
                    return Err(SelectorError(format!(
                        "{} is none of In, NotIn, Exists and DoesNotExist",
                        go_quote(other)
                    )));
                }
            };

            let values = term.get("values").and_then(Value::as_array).into_iter().flatten();
            let mut values: Vec<String> = values.filter_map(Value::as_str).map(str::to_string).collect();
            values.sort();
            requirements.push(Requirement { key: text("key").to_string(), operator, values });
        }

        requirements.sort();
        Ok(LabelSelector { requirements, matches_nothing: false })
    }

    /// Reads a plain label map, as used by Services and ReplicationControllers.
    pub fn from_map(map: &Map) -> Self {
        let requirement = |(key, value): (&String, &Value)| Requirement {
            key: key.clone(),
            operator: Operator::Equals,
            values: vec![value.as_str().unwrap_or_default().to_string()],
        };
        LabelSelector { requirements: map.iter().map(requirement).collect(), matches_nothing: false }
    }

    pub fn is_everything(&self) -> bool {
        !self.matches_nothing && self.requirements.is_empty()
    }

    pub fn matches(&self, labels: Option<&Map>) -> bool {
        self.matches_with(|key| labels.and_then(|labels| labels.get(key)).and_then(Value::as_str))
    }

    /// Like [`matches`](Self::matches), with a lookup function for the labels.
    pub fn matches_with<'a>(&self, lookup: impl Fn(&str) -> Option<&'a str>) -> bool {
        !self.matches_nothing
            && self.requirements.iter().all(|requirement| requirement.matches_value(lookup(&requirement.key)))
    }

    /// `key=value` pairs that every match must have, for indices.
    pub fn exact_pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.requirements.iter().filter_map(|requirement| match (requirement.operator, requirement.values.as_slice()) {
            (Operator::Equals | Operator::In, [value]) => Some((requirement.key.as_str(), value.as_str())),
            _ => None,
        })
    }
}

impl Requirement {
    fn matches_value(&self, value: Option<&str>) -> bool {
        let is_listed = |value: &str| self.values.iter().any(|listed| listed == value);
        match self.operator {
            Operator::In | Operator::Equals => value.is_some_and(is_listed),
            Operator::NotIn | Operator::NotEquals => !value.is_some_and(is_listed),
            Operator::Exists => value.is_some(),
            Operator::DoesNotExist => value.is_none(),
            Operator::GreaterThan | Operator::LessThan => {
                let number = |text: &str| text.parse::<i64>().ok();
                let (Some(actual), Some(bound)) =
                    (value.and_then(number), self.values.first().and_then(|value| number(value)))
                else {
                    return false;
                };
                if self.operator == Operator::GreaterThan { actual > bound } else { actual < bound }
            }
        }
    }
}

/// The query form, sorted by key, as `scale` shows a selector.
impl std::fmt::Display for LabelSelector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (i, requirement) in self.requirements.iter().enumerate() {
            if i > 0 {
                f.write_str(",")?;
            }
            let first = requirement.values.first().map_or("", String::as_str);
            match requirement.operator {
                Operator::Equals => write!(f, "{}={first}", requirement.key)?,
                Operator::NotEquals => write!(f, "{}!={first}", requirement.key)?,
                // An object's matchLabels prints as equality, a set of values in brackets.
                Operator::In if requirement.values.len() == 1 => write!(f, "{}={first}", requirement.key)?,
                Operator::In => write!(f, "{} in ({})", requirement.key, requirement.values.join(","))?,
                Operator::NotIn => write!(f, "{} notin ({})", requirement.key, requirement.values.join(","))?,
                Operator::Exists => write!(f, "{}", requirement.key)?,
                Operator::DoesNotExist => write!(f, "!{}", requirement.key)?,
                Operator::GreaterThan => write!(f, "{}>{first}", requirement.key)?,
                Operator::LessThan => write!(f, "{}<{first}", requirement.key)?,
            }
        }
        Ok(())
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Token {
    Word(String),
    Symbol(&'static str),
    End,
}

impl Token {
    fn text(&self) -> &str {
        match self {
            Token::Word(text) => text,
            Token::Symbol(text) => text,
            Token::End => "",
        }
    }
}

struct Parser {
    tokens: Vec<Token>,
    position: usize,
}

impl Parser {
    fn new(text: &str) -> Self {
        Parser { tokens: scan(text), position: 0 }
    }

    fn peek(&self) -> &Token {
        self.tokens.get(self.position).unwrap_or(&Token::End)
    }

    fn next(&mut self) -> Token {
        let token = self.peek().clone();
        self.position += 1;
        token
    }

    fn eat(&mut self, symbol: &'static str) -> bool {
        let is_found = *self.peek() == Token::Symbol(symbol);
        self.position += usize::from(is_found);
        is_found
    }

    fn requirements(&mut self) -> Result<Vec<Requirement>, String> {
        let mut requirements = Vec::new();
        loop {
            match self.peek() {
                Token::Word(_) | Token::Symbol("!") => requirements.push(self.requirement()?),
                Token::End => return Ok(requirements),
                other => {
                    return Err(format!("expected a label's key or '!', not '{}'", other.text()));
                }
            }
            match self.next() {
                Token::End => return Ok(requirements),
                Token::Symbol(",") => {
                    if !matches!(self.peek(), Token::Word(_) | Token::Symbol("!")) {
                        let text = self.peek().text();
                        return Err(format!("expected a label's key after the comma, not '{text}'"));
                    }
                }
                other => {
                    return Err(format!("expected a comma or the end, not '{}'", other.text()));
                }
            }
        }
    }

    fn requirement(&mut self) -> Result<Requirement, String> {
        let is_negated = self.eat("!");
        let key = match self.next() {
            Token::Word(word) => word,
            other => return Err(format!("found '{}', expected: identifier", other.text())),
        };
        let problems = names::qualified_name(&key);
        if !problems.is_empty() {
            let message = format!("key: Invalid value: {}: {}", go_quote(&key), problems.join("; "));
            return Err(message);
        }

        if is_negated {
            return Ok(Requirement { key, operator: Operator::DoesNotExist, values: Vec::new() });
        }
        if matches!(self.peek(), Token::End | Token::Symbol(",")) {
            return Ok(Requirement { key, operator: Operator::Exists, values: Vec::new() });
        }

        let operator = match self.next() {
            Token::Word(word) if word == "in" => Operator::In,
            Token::Word(word) if word == "notin" => Operator::NotIn,
            Token::Symbol("=") | Token::Symbol("==") => Operator::Equals,
            Token::Symbol("!=") => Operator::NotEquals,
            Token::Symbol(">") => Operator::GreaterThan,
            Token::Symbol("<") => Operator::LessThan,
            other => {
                let message = format!("found '{}', expected: in, notin, =, ==, !=, gt, lt", other.text());
                return Err(message);
            }
        };

        let mut values = match operator {
            Operator::In | Operator::NotIn => self.set()?,
            _ => vec![self.value()?],
        };
        values.sort();
        values.dedup();

        if matches!(operator, Operator::GreaterThan | Operator::LessThan) && values[0].parse::<i64>().is_err() {
            let message = format!(
                "values[0]: Invalid value: {}: for 'Gt', 'Lt' operators, the value must be an integer",
                go_quote(&values[0])
            );
            return Err(message);
        }
        for (i, value) in values.iter().enumerate() {
            let problems = names::label_value(value);
            if !problems.is_empty() {
                let message =
                    format!("values[{i}][{key}]: Invalid value: {}: {}", go_quote(value), problems.join("; "));
                return Err(message);
            }
        }

        Ok(Requirement { key, operator, values })
    }

    fn set(&mut self) -> Result<Vec<String>, String> {
        if !self.eat("(") {
            return Err(format!("found '{}' expected: '('", self.peek().text()));
        }

        let mut values = Vec::new();
        loop {
            match self.next() {
                Token::Word(word) => {
                    values.push(word);
                    match self.next() {
                        Token::Symbol(",") => {
                            // A trailing comma adds an empty value.
                            if self.eat(")") {
                                values.push(String::new());
                                return Ok(values);
                            }
                        }
                        Token::Symbol(")") => return Ok(values),
                        other => return Err(format!("expected a comma or ')', not '{}'", other.text())),
                    }
                }
                Token::Symbol(",") => {
                    values.push(String::new());
                    if self.eat(")") {
                        return Ok(values);
                    }
                }
                Token::Symbol(")") => {
                    values.push(String::new());
                    return Ok(values);
                }
                other => {
                    return Err(format!("expected a value, a comma or ')', not '{}'", other.text()));
                }
            }
        }
    }

    fn value(&mut self) -> Result<String, String> {
        match self.peek() {
            Token::End | Token::Symbol(",") => Ok(String::new()),
            Token::Word(_) => Ok(self.next().text().to_string()),
            other => Err(format!("found '{}', expected: identifier", other.text())),
        }
    }
}

const SYMBOLS: [&str; 9] = ["==", "!=", "=", "!", "(", ")", ",", ">", "<"];

fn scan(text: &str) -> Vec<Token> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        if let Some(symbol) = SYMBOLS.iter().find(|symbol| rest.starts_with(**symbol)) {
            tokens.push(Token::Symbol(symbol));
            rest = &rest[symbol.len()..];
        } else {
            let end = rest
                .find(|character: char| character.is_whitespace() || "=!(),><".contains(character))
                .unwrap_or(rest.len());
            tokens.push(Token::Word(rest[..end].to_string()));
            rest = &rest[end..];
        }
        rest = rest.trim_start();
    }
    tokens
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn string_selectors_match_labels() {
        let labels = json!({"a": "b", "n": "5", "e": ""});
        let check = |text: &str, expected: bool| {
            let selector = LabelSelector::parse(text).unwrap_or_else(|e| panic!("{text}: {e}"));
            assert_eq!(selector.matches(labels.as_object()), expected, "{text}");
        };

        for (text, expected) in [
            ("", true),
            ("a", true),
            ("!a", false),
            ("x", false),
            ("!x", true),
            ("a=b", true),
            ("a==b", true),
            ("a!=b", false),
            ("x!=b", true),
            ("a in (b, c)", true),
            ("a notin (b,c)", false),
            ("x notin (b)", true),
            ("n>4", true),
            ("n<4", false),
            ("e=", true),
            ("e", true),
            ("a=b,n=5,!x", true),
            ("a=b,n=6", false),
            ("a in (,)", false),
        ] {
            check(text, expected);
        }
    }

    #[test]
    fn rejects_invalid_selectors() {
        for (text, expected) in [
            ("a b", "unable to parse requirement: found 'b', expected: in, notin, =, ==, !=, gt, lt"),
            ("a,", "unable to parse requirement: expected a label's key after the comma, not ''"),
        ] {
            let error = LabelSelector::parse(text).expect_err(text).to_string();
            assert_eq!(error, expected, "{text}");
        }
    }

    #[test]
    fn structured_selectors_match_labels() {
        let labels = json!({"a": "b"});
        for (selector, expected) in [
            (json!(null), false),
            (json!({}), true),
            (json!({"matchLabels": {"a": "b"}}), true),
            (json!({"matchExpressions": [{"key": "a", "operator": "NotIn", "values": ["b"]}]}), false),
        ] {
            let selector = LabelSelector::from_json(&selector).expect("a selector");
            assert_eq!(selector.matches(labels.as_object()), expected);
        }

        assert!(LabelSelector::from_json(&json!({"matchExpressions": [{"key": "a", "operator": "X"}]})).is_err());
        let unsorted = LabelSelector::from_json(&json!({"matchLabels": {"b": "1", "a": "2"}})).expect("a selector");
        assert_eq!(unsorted.to_string(), "a=2,b=1");
    }
}
