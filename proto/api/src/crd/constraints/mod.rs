//! Value constraints of a CRD schema: types, bounds, patterns, enums and their compositions.
//!
//! Built-in kinds are validated in code. For custom resources, the schema's constraints are parsed into a tree that is
//! traversed with the object ([`Constraints::check`]). The set of fields is described by
//! [`TypeDef`](crate::schema::TypeDef).
//!
//! Source: OpenAPI 3.0 "Schema Object", and the Kubernetes documentation, "Extend the Kubernetes API with
//! CustomResourceDefinitions".

mod check;
mod format;
mod numbers;
pub(crate) mod pattern;
mod rules;
#[cfg(test)]
mod tests;

pub use pattern::Pattern;

use crate::schema::structural::{flag, list, text};
use format::Format;
use numbers::Numbers;
use rules::Rule;
use skiff_json::Value;

/// The constraints on one value and its children.
#[derive(Debug, Default)]
pub struct Constraints {
    /// `None` allows any type.
    kind: Option<Type>,
    nullable: bool,
    int_or_string: bool,
    /// An embedded resource, with `apiVersion`, `kind` and `metadata`.
    embedded: bool,
    format: Option<Format>,
    enumeration: Vec<Value>,
    numbers: Option<Box<Numbers>>,
    pattern: Option<Box<Pattern>>,
    /// Bounds on a string's characters, a list's items or an object's properties.
    size: Size,
    uniqueness: Uniqueness,
    required: Vec<Box<str>>,
    properties: Vec<(Box<str>, Constraints)>,
    additional: Option<Box<Constraints>>,
    items: Option<Box<Constraints>>,
    composed: Option<Box<Composed>>,
    rules: Vec<Rule>,
    /// Whether this node or a descendant has CEL rules.
    has_rules: bool,
    /// Whether any of those are transition rules, which use `oldSelf`.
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

/// The uniqueness requirement for list items (`x-kubernetes-list-type`).
#[derive(Debug, Default)]
enum Uniqueness {
    #[default]
    None,
    Set,
    /// Items are identified by these fields.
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
    /// Parses a schema. Unrecognized or malformed keywords are ignored, because schemas are validated when the CRD is
    /// written.
    pub fn read(schema: &Value) -> Constraints {
        Constraints::read_at(schema, crate::schema::structural::DEPTH_MAX)
    }

    /// Ignores anything nested deeper than `depth`.
    fn read_at(schema: &Value, depth: usize) -> Constraints {
        let Some(child_depth) = depth.checked_sub(1) else { return Constraints::default() };
        let subschema = |key: &str| {
            schema.get(key).filter(|inner| inner.is_object()).map(|inner| Constraints::read_at(inner, child_depth))
        };
        let subschemas =
            |key: &str| list(schema, key).map(|inner| Constraints::read_at(inner, child_depth)).collect::<Vec<_>>();
        let names = |key: &str| list(schema, key).filter_map(Value::as_str).map(Into::into).collect::<Vec<Box<str>>>();

        let kind = Type::named(text(schema, "type"));
        let properties = schema.get("properties").and_then(Value::as_object).into_iter().flatten();
        let composed = Composed {
            all_of: subschemas("allOf"),
            any_of: subschemas("anyOf"),
            one_of: subschemas("oneOf"),
            not: subschema("not"),
        };
        let rules = Rule::read_all(schema);
        let properties: Vec<_> =
            properties.map(|(name, inner)| (name.as_str().into(), Constraints::read_at(inner, child_depth))).collect();
        let additional = subschema("additionalProperties").map(Box::new);
        let items = subschema("items").map(Box::new);
        let children =
            || properties.iter().map(|(_, inner)| inner).chain(additional.as_deref()).chain(items.as_deref());

        Constraints {
            has_rules: !rules.is_empty() || children().any(|child| child.has_rules),
            has_transitions: rules.iter().any(Rule::is_transition) || children().any(|child| child.has_transitions),
            rules,
            kind,
            nullable: flag(schema, "nullable"),
            int_or_string: flag(schema, "x-kubernetes-int-or-string"),
            embedded: flag(schema, "x-kubernetes-embedded-resource"),
            format: Format::named(text(schema, "format")),
            enumeration: list(schema, "enum").cloned().collect(),
            numbers: Numbers::read(schema, kind).map(Box::new),
            pattern: schema.get("pattern").and_then(Value::as_str).map(|pattern| Box::new(Pattern::new(pattern))),
            size: Size::read(schema, kind),
            uniqueness: match text(schema, "x-kubernetes-list-type") {
                "set" => Uniqueness::Set,
                "map" => Uniqueness::Keys(names("x-kubernetes-list-map-keys")),
                _ => Uniqueness::None,
            },
            required: names("required"),
            properties,
            additional,
            items,
            composed: Some(composed).filter(|composed| !composed.is_empty()).map(Box::new),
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
    /// Subschemas of a composition set size bounds without a type, so the keyword determines which bound applies.
    fn read(schema: &Value, kind: Option<Type>) -> Size {
        let number =
            |key: &str| schema.get(key).and_then(Value::as_u64).and_then(|number| usize::try_from(number).ok());
        let size_between = |min: &str, max: &str| Size { min: number(min), max: number(max) };
        let length = size_between("minLength", "maxLength");
        let items = size_between("minItems", "maxItems");
        let properties = size_between("minProperties", "maxProperties");

        match kind {
            Some(Type::String) => length,
            Some(Type::Array) => items,
            Some(Type::Object) => properties,
            _ => [length, items, properties]
                .into_iter()
                .find(|size| size.min.is_some() || size.max.is_some())
                .unwrap_or_default(),
        }
    }
}
