//! Field path elements for server-side apply, and schema lookup along a path.
//!
//! A path element is a field, a keyed list item, a set value or an index.

use crate::schema::{Shape, TypeDef};
use skiff_json::{Map, Value};
use skiff_objects::quote::go_quote;
use std::cmp::Ordering;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum PathElement {
    Field(String),
    /// The key fields of a list item, sorted by name.
    Key(Vec<(String, Value)>),
    Value(Box<Value>),
    Index(usize),
}

impl PathElement {
    fn rank(&self) -> u8 {
        match self {
            Self::Field(_) => 0,
            Self::Key(_) => 1,
            Self::Value(_) => 2,
            Self::Index(_) => 3,
        }
    }

    /// Reads a member of `fieldsV1`.
    pub fn parse(text: &str) -> Option<Self> {
        let (tag, rest) = text.split_once(':')?;
        Some(match tag {
            "f" => Self::Field(rest.to_string()),
            "v" => Self::Value(skiff_json::from_str(rest).ok()?),
            "i" => Self::Index(rest.parse().ok()?),
            "k" => {
                let keys: Map = skiff_json::from_str(rest).ok()?;
                let mut keys: Vec<(String, Value)> = keys.into_iter().collect();
                keys.sort_by(|a, b| a.0.cmp(&b.0));
                Self::Key(keys)
            }
            _ => return None,
        })
    }

    /// The member of `fieldsV1`.
    pub fn encoded(&self) -> String {
        match self {
            Self::Field(name) => ["f:", name].concat(),
            Self::Value(value) => format!("v:{value}"),
            Self::Index(i) => format!("i:{i}"),
            Self::Key(keys) => {
                let mut out = Vec::with_capacity(64);
                out.extend_from_slice(b"k:");
                Value::Object(keys.iter().cloned().collect()).write_to(&mut out);
                String::from_utf8(out).unwrap_or_default()
            }
        }
    }
}

/// Formats as `.spec`, `[name="c"]`, `[="v"]` or `[0]`.
impl std::fmt::Display for PathElement {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let format_value = |value: &Value| match value {
            Value::String(text) => go_quote(text),
            other => other.to_string(),
        };
        match self {
            Self::Field(name) => write!(f, ".{name}"),
            Self::Value(value) => write!(f, "[={}]", format_value(value)),
            Self::Index(i) => write!(f, "[{i}]"),
            Self::Key(keys) => {
                let parts: Vec<String> =
                    keys.iter().map(|(key, value)| format!("{key}={}", format_value(value))).collect();
                write!(f, "[{}]", parts.join(","))
            }
        }
    }
}

fn compare_values(left: &Value, right: &Value) -> Ordering {
    match (left, right) {
        (Value::Number(left), Value::Number(right)) => {
            left.as_f64().partial_cmp(&right.as_f64()).unwrap_or(Ordering::Equal)
        }
        (Value::String(left), Value::String(right)) => left.cmp(right),
        (Value::Bool(left), Value::Bool(right)) => left.cmp(right),
        _ => left.to_string().cmp(&right.to_string()),
    }
}

impl Ord for PathElement {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Field(left), Self::Field(right)) => left.cmp(right),
            (Self::Index(left), Self::Index(right)) => left.cmp(right),
            (Self::Value(left), Self::Value(right)) => compare_values(left, right),
            (Self::Key(left), Self::Key(right)) => {
                let pairs = left.iter().zip(right).map(|((left_key, left_value), (right_key, right_value))| {
                    left_key.cmp(right_key).then_with(|| compare_values(left_value, right_value))
                });
                pairs.fold(Ordering::Equal, Ordering::then).then(left.len().cmp(&right.len()))
            }
            _ => self.rank().cmp(&other.rank()),
        }
    }
}
impl PartialOrd for PathElement {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The schema at the current position of a traversal.
#[derive(Debug, Clone, Copy)]
pub enum SchemaRef<'a> {
    Type(&'a TypeDef),
    Shape(&'a Shape),
    /// Inside an object that preserves unknown fields. The type is inferred from the value.
    Open,
}

impl<'a> SchemaRef<'a> {
    pub fn of(shape: &'a Shape) -> Self {
        match shape {
            Shape::Object(def) => SchemaRef::Type(def.get()),
            other => SchemaRef::Shape(other),
        }
    }

    /// The schema below `element`, or `Any` if it is unspecified.
    pub fn step(self, element: &PathElement) -> SchemaRef<'a> {
        match (self, element) {
            (SchemaRef::Open, _) => SchemaRef::Open,
            (SchemaRef::Shape(Shape::List(list)), _) => SchemaRef::of(&list.item),
            (_, PathElement::Field(name)) => self.field(name),
            _ => SchemaRef::Shape(&Shape::Any),
        }
    }

    /// The schema of an object member.
    pub fn field(self, name: &str) -> SchemaRef<'a> {
        match self {
            SchemaRef::Open => SchemaRef::Open,
            SchemaRef::Type(def) => match def.field(name) {
                Some(field) => SchemaRef::of(&field.shape),
                None if def.open => SchemaRef::Open,
                None => SchemaRef::Shape(&Shape::Any),
            },
            SchemaRef::Shape(Shape::Map(map)) => SchemaRef::of(&map.value),
            SchemaRef::Shape(_) => SchemaRef::Shape(&Shape::Any),
        }
    }
}
