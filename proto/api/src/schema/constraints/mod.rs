//! What a schema demands of values: types, bounds, patterns, enumerations, and the compositions of these.
//!
//! Built-in kinds have rules in code. A kind of a user's own says in its schema what its objects may be; this is that part of the schema, read
//! into a tree that walks beside the object ([`Constraints::check`]). Which fields there are is the business of [`TypeDef`](super::TypeDef).
//!
//! Source: OpenAPI 3.0 "Schema Object", and the Kubernetes documentation, "Extend the Kubernetes API with CustomResourceDefinitions".

mod check;
mod format;
mod numbers;
pub(crate) mod pattern;
mod rules;
#[cfg(test)]
mod tests;

pub use pattern::Pattern;

use super::structural::{flag, list, text};
use format::Format;
use numbers::Numbers;
use rules::Rule;
use serde_json::Value;

/// The demands of one schema on one value, and of its parts on the parts of the value.
#[derive(Debug, Default)]
pub struct Constraints {
    /// None: any.
    kind: Option<Type>,
    nullable: bool,
    int_or_string: bool,
    /// It has `apiVersion`, `kind` and `metadata`.
    embedded: bool,
    format: Option<Format>,
    enumeration: Vec<Value>,
    numbers: Option<Box<Numbers>>,
    pattern: Option<Box<Pattern>>,
    /// Of a text its characters, of a list its items, of an object its members.
    size: Size,
    uniqueness: Uniqueness,
    required: Vec<Box<str>>,
    properties: Vec<(Box<str>, Constraints)>,
    additional: Option<Box<Constraints>>,
    items: Option<Box<Constraints>>,
    composed: Option<Box<Composed>>,
    rules: Vec<Rule>,
    /// There are rules here or below.
    has_rules: bool,
    /// There are some among them that compare a value with what it was.
    has_transitions: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Type {
    Object,
    Array,
    String,
    Integer,
    Number,
    Boolean,
}

#[derive(Debug, Default, Clone, Copy)]
struct Size {
    min: Option<usize>,
    max: Option<usize>,
}

/// Which items of a list count as the same, and may not stand in it twice (`x-kubernetes-list-type`).
#[derive(Debug, Default)]
enum Uniqueness {
    #[default]
    None,
    Whole,
    /// By the values of these members.
    Keys(Vec<Box<str>>),
}

#[derive(Debug, Default)]
struct Composed {
    all_of: Vec<Constraints>,
    any_of: Vec<Constraints>,
    one_of: Vec<Constraints>,
    not: Option<Constraints>,
}

impl Constraints {
    /// Reads a schema. What it says that is no constraint, or cannot be understood, demands nothing: what is wrong with a schema is told when its
    /// definition is written.
    pub fn read(schema: &Value) -> Constraints {
        Constraints::read_at(schema, super::structural::DEPTH_MAX)
    }

    /// Whatever lies deeper than `depth` demands nothing.
    fn read_at(schema: &Value, depth: usize) -> Constraints {
        let Some(below) = depth.checked_sub(1) else { return Constraints::default() };
        let part = |key: &str| schema.get(key).filter(|v| v.is_object()).map(|v| Constraints::read_at(v, below));
        let parts = |key: &str| list(schema, key).map(|v| Constraints::read_at(v, below)).collect::<Vec<_>>();
        let names = |key: &str| list(schema, key).filter_map(Value::as_str).map(Into::into).collect::<Vec<Box<str>>>();
        let kind = Type::named(text(schema, "type"));
        let properties = schema.get("properties").and_then(Value::as_object).into_iter().flatten();
        let composed =
            Composed { all_of: parts("allOf"), any_of: parts("anyOf"), one_of: parts("oneOf"), not: part("not") };
        let rules = Rule::read_all(schema);
        let properties: Vec<_> = properties.map(|(k, v)| (k.as_str().into(), Constraints::read_at(v, below))).collect();
        let (additional, items) = (part("additionalProperties").map(Box::new), part("items").map(Box::new));
        let inner = || properties.iter().map(|(_, inner)| inner).chain(additional.as_deref()).chain(items.as_deref());
        Constraints {
            has_rules: !rules.is_empty() || inner().any(|inner| inner.has_rules),
            has_transitions: rules.iter().any(Rule::is_transition) || inner().any(|inner| inner.has_transitions),
            rules,
            kind,
            nullable: flag(schema, "nullable"),
            int_or_string: flag(schema, "x-kubernetes-int-or-string"),
            embedded: flag(schema, "x-kubernetes-embedded-resource"),
            format: Format::named(text(schema, "format")),
            enumeration: list(schema, "enum").cloned().collect(),
            numbers: Numbers::read(schema, kind).map(Box::new),
            pattern: schema.get("pattern").and_then(Value::as_str).map(|p| Box::new(Pattern::new(p))),
            size: Size::read(schema, kind),
            uniqueness: match text(schema, "x-kubernetes-list-type") {
                "set" => Uniqueness::Whole,
                "map" => Uniqueness::Keys(names("x-kubernetes-list-map-keys")),
                _ => Uniqueness::None,
            },
            required: names("required"),
            properties,
            additional,
            items,
            composed: Some(composed).filter(|c| !c.is_empty()).map(Box::new),
        }
    }
}

impl Composed {
    fn is_empty(&self) -> bool {
        self.all_of.is_empty() && self.any_of.is_empty() && self.one_of.is_empty() && self.not.is_none()
    }
}

impl Type {
    fn named(name: &str) -> Option<Type> {
        Some(match name {
            "object" => Type::Object,
            "array" => Type::Array,
            "string" => Type::String,
            "integer" => Type::Integer,
            "number" => Type::Number,
            "boolean" => Type::Boolean,
            _ => return None,
        })
    }

    fn name(self) -> &'static str {
        match self {
            Type::Object => "object",
            Type::Array => "array",
            Type::String => "string",
            Type::Integer => "integer",
            Type::Number => "number",
            Type::Boolean => "boolean",
        }
    }
}

impl Size {
    /// Compositions bound sizes without saying the type again; then the words say which is meant.
    fn read(schema: &Value, kind: Option<Type>) -> Size {
        let number = |key: &str| schema.get(key).and_then(Value::as_u64).and_then(|n| usize::try_from(n).ok());
        let of = |min: &str, max: &str| Size { min: number(min), max: number(max) };
        let (length, items, properties) =
            (of("minLength", "maxLength"), of("minItems", "maxItems"), of("minProperties", "maxProperties"));
        match kind {
            Some(Type::String) => length,
            Some(Type::Array) => items,
            Some(Type::Object) => properties,
            _ => {
                [length, items, properties].into_iter().find(|s| s.min.is_some() || s.max.is_some()).unwrap_or_default()
            }
        }
    }
}
