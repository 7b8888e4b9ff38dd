//! Static types for the CEL type checker.
//!
//! CRD rules and admission policies share these types. An object's fields are either listed ([`Object`]) or come from a
//! schema, of a CRD ([`Declared`]) or of a built-in kind.

mod builtin;
mod structural;

pub(crate) use structural::{Declared, REQUEST_BYTES};

use std::fmt;
use std::sync::Arc;

/// The type of an expression. `Dyn` matches everything and never causes a type error.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Type<'s> {
    Dyn,
    Null,
    Bool,
    Int,
    Uint,
    Double,
    String,
    Bytes,
    Timestamp,
    Duration,
    /// The type of a type.
    Meta,
    List(Box<Type<'s>>),
    Map(Box<Type<'s>>, Box<Type<'s>>),
    Optional(Box<Type<'s>>),
    /// An opaque type identified by name: `kubernetes.URL`, `Object.spec`.
    Named(std::string::String),
    Object(Arc<Object<'s>>),
    Schema(Schema<'s>),
}

/// An object type with an explicit field list.
#[derive(Debug, PartialEq)]
pub(crate) struct Object<'s> {
    pub name: &'static str,
    pub fields: Vec<(std::string::String, Type<'s>)>,
}

/// An object type whose fields come from a schema.
pub(crate) trait Fields: fmt::Debug + Sync {
    fn type_name(&self) -> std::string::String;
    /// The type of the field with this escaped name (`__namespace__`), if it exists.
    fn field(&self, name: &str) -> Option<Type<'_>>;
    /// Whether each schema location is a distinct type that cannot be compared with other locations.
    fn is_nominal(&self) -> bool {
        false
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Schema<'s>(pub &'s dyn Fields);

impl PartialEq for Schema<'_> {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(std::ptr::from_ref(self.0).cast::<u8>(), std::ptr::from_ref(other.0).cast::<u8>())
    }
}

impl<'s> Type<'s> {
    pub fn list(item: Type<'s>) -> Type<'s> {
        Type::List(Box::new(item))
    }

    pub fn map(value: Type<'s>) -> Type<'s> {
        Type::Map(Box::new(Type::String), Box::new(value))
    }

    pub fn optional(inner: Type<'s>) -> Type<'s> {
        Type::Optional(Box::new(inner))
    }

    pub fn object(name: &'static str, fields: Vec<(&str, Type<'s>)>) -> Type<'s> {
        let fields = fields.into_iter().map(|(name, kind)| (name.to_string(), kind)).collect();
        Type::Object(Arc::new(Object { name, fields }))
    }

    /// Whether the two types are compatible.
    pub fn is_compatible(&self, other: &Type<'s>) -> bool {
        match (self, other) {
            (Type::Dyn | Type::Null, _) | (_, Type::Dyn | Type::Null) => true,
            (Type::List(left), Type::List(right)) | (Type::Optional(left), Type::Optional(right)) => {
                left.is_compatible(right)
            }
            (Type::Map(left_key, left_value), Type::Map(right_key, right_value)) => {
                left_key.is_compatible(right_key) && left_value.is_compatible(right_value)
            }
            (Type::Schema(left), Type::Schema(right)) => left == right || !left.0.is_nominal() || !right.0.is_nominal(),
            (Type::Object(_) | Type::Schema(_), Type::Object(_) | Type::Schema(_)) => true,
            (left, right) => left == right,
        }
    }

    /// Replaces the placeholder element type of an empty list with `Dyn`.
    pub fn or_dyn(self) -> Type<'s> {
        if self == Type::Null { Type::Dyn } else { self }
    }

    /// The common type of both, or `Dyn` if they differ.
    pub fn unify(self, other: Type<'s>) -> Type<'s> {
        match (self, other) {
            (Type::Null, other) | (other, Type::Null) => other,
            (Type::List(left), Type::List(right)) => Type::list(left.unify(*right)),
            (left, right) if left == right => left,
            _ => Type::Dyn,
        }
    }
}

impl fmt::Display for Type<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Type::Dyn => "dyn",
            Type::Null => "null",
            Type::Bool => "bool",
            Type::Int => "int",
            Type::Uint => "uint",
            Type::Double => "double",
            Type::String => "string",
            Type::Bytes => "bytes",
            Type::Timestamp => "timestamp",
            Type::Duration => "duration",
            Type::Meta => "type",
            Type::List(item) => return write!(f, "list({item})"),
            Type::Map(key, value) => return write!(f, "map({key}, {value})"),
            Type::Optional(inner) => return write!(f, "optional_type({inner})"),
            Type::Named(name) => name,
            Type::Object(object) => object.name,
            Type::Schema(schema) => return f.write_str(&schema.0.type_name()),
        })
    }
}
