//! What is known of a value before there is one.
//!
//! Rules of definitions and policies are typed by the same: an object's fields are listed ([`Object`]), or a schema knows them: that of a user's own kind
//! ([`Declared`]), or that of a built-in one.

mod builtin;
mod structural;

pub(crate) use structural::{Declared, REQUEST_BYTES};

use std::fmt;
use std::sync::Arc;

/// The type of an expression. `Dyn` is anything: of it nothing wrong can be said.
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
    /// By a name that says all: `kubernetes.URL`, `Object.spec`.
    Named(std::string::String),
    Object(Arc<Object<'s>>),
    Schema(Schema<'s>),
}

/// An object whose fields are all listed.
#[derive(Debug, PartialEq)]
pub(crate) struct Object<'s> {
    pub name: &'static str,
    pub fields: Vec<(std::string::String, Type<'s>)>,
}

/// An object whose fields a schema knows.
pub(crate) trait Fields: fmt::Debug + Sync {
    fn type_name(&self) -> std::string::String;
    /// The field that an expression calls so (`__namespace__`); None where there is none.
    fn field(&self, name: &str) -> Option<Type<'_>>;
    /// Whether each place in a schema is a type of its own, whose values cannot be compared with those of another place.
    fn is_placed(&self) -> bool {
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

    /// Whether a value of one may be taken for one of the other.
    pub fn agrees(&self, other: &Type<'s>) -> bool {
        match (self, other) {
            (Type::Dyn | Type::Null, _) | (_, Type::Dyn | Type::Null) => true,
            (Type::List(a), Type::List(b)) | (Type::Optional(a), Type::Optional(b)) => a.agrees(b),
            (Type::Map(ak, av), Type::Map(bk, bv)) => ak.agrees(bk) && av.agrees(bv),
            (Type::Schema(a), Type::Schema(b)) => a == b || !a.0.is_placed() || !b.0.is_placed(),
            (Type::Object(_) | Type::Schema(_), Type::Object(_) | Type::Schema(_)) => true,
            (a, b) => a == b,
        }
    }

    /// Of what comes out of a list: nothing is known where there was nothing in it.
    pub fn known(self) -> Type<'s> {
        if self == Type::Null { Type::Dyn } else { self }
    }

    /// What both are; anything, where they differ.
    pub fn joined(self, other: Type<'s>) -> Type<'s> {
        match (self, other) {
            (Type::Null, other) | (other, Type::Null) => other,
            (Type::List(a), Type::List(b)) => Type::list(a.joined(*b)),
            (a, b) if a == b => a,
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
