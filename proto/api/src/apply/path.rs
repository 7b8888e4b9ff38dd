//! Steps of a path into an object, and what the schema says of where they lead.
//!
//! A path element names a field, an item of a keyed list, a value of a set, or an index.

use crate::schema::{Shape, TypeDef};
use crate::validate::error::go_quote;
use serde_json::{Map, Value};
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
            "v" => Self::Value(serde_json::from_str(rest).ok()?),
            "i" => Self::Index(rest.parse().ok()?),
            "k" => {
                let keys: Map<String, Value> = serde_json::from_str(rest).ok()?;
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
                let map: Map<String, Value> = keys.iter().cloned().collect();
                format!("k:{}", Value::Object(map))
            }
        }
    }
}

/// As a path shows it: `.spec`, `[name="c"]`, `[="v"]`, `[0]`.
impl std::fmt::Display for PathElement {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let shown = |v: &Value| match v {
            Value::String(s) => go_quote(s),
            other => other.to_string(),
        };
        match self {
            Self::Field(name) => write!(f, ".{name}"),
            Self::Value(value) => write!(f, "[={}]", shown(value)),
            Self::Index(i) => write!(f, "[{i}]"),
            Self::Key(keys) => {
                let parts: Vec<String> = keys.iter().map(|(k, v)| format!("{k}={}", shown(v))).collect();
                write!(f, "[{}]", parts.join(","))
            }
        }
    }
}

fn order(a: &Value, b: &Value) -> Ordering {
    match (a, b) {
        (Value::Number(x), Value::Number(y)) => x.as_f64().partial_cmp(&y.as_f64()).unwrap_or(Ordering::Equal),
        (Value::String(x), Value::String(y)) => x.cmp(y),
        (Value::Bool(x), Value::Bool(y)) => x.cmp(y),
        _ => a.to_string().cmp(&b.to_string()),
    }
}

impl Ord for PathElement {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Field(a), Self::Field(b)) => a.cmp(b),
            (Self::Index(a), Self::Index(b)) => a.cmp(b),
            (Self::Value(a), Self::Value(b)) => order(a, b),
            (Self::Key(a), Self::Key(b)) => {
                let pairs = a.iter().zip(b).map(|((ka, va), (kb, vb))| ka.cmp(kb).then_with(|| order(va, vb)));
                pairs.fold(Ordering::Equal, Ordering::then).then(a.len().cmp(&b.len()))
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

/// What the schema says about the place a walk has reached.
#[derive(Debug, Clone, Copy)]
pub enum Known<'a> {
    Type(&'a TypeDef),
    Shape(&'a Shape),
    /// Nothing: it lies in an object that may hold anything. What it is its value tells.
    Open,
}

impl<'a> Known<'a> {
    pub fn of(shape: &'a Shape) -> Self {
        match shape {
            Shape::Object(def) => Known::Type(def.get()),
            other => Known::Shape(other),
        }
    }

    /// The shape below `element`; `Any` where the schema does not say.
    pub fn step(self, element: &PathElement) -> Known<'a> {
        match (self, element) {
            (Known::Open, _) => Known::Open,
            (Known::Shape(Shape::List(list)), _) => Known::of(&list.item),
            (_, PathElement::Field(name)) => self.field(name),
            _ => Known::Shape(&Shape::Any),
        }
    }

    /// The same for a member of an object.
    pub fn field(self, name: &str) -> Known<'a> {
        match self {
            Known::Open => Known::Open,
            Known::Type(def) => match def.field(name) {
                Some(field) => Known::of(&field.shape),
                None if def.open => Known::Open,
                None => Known::Shape(&Shape::Any),
            },
            Known::Shape(Shape::Map(map)) => Known::of(&map.value),
            Known::Shape(_) => Known::Shape(&Shape::Any),
        }
    }
}
