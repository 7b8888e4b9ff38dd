//! CEL type information for the fields of built-in Kubernetes kinds, derived from their [`TypeDef`] schemas to
//! type-check admission policies.

use super::{Fields, Schema, Type};
use crate::cel::escape::unescaped;
use crate::schema::{Shape, TypeDef};

impl Fields for TypeDef {
    fn type_name(&self) -> String {
        self.name.to_string()
    }

    fn field(&self, name: &str) -> Option<Type<'_>> {
        match TypeDef::field(self, &unescaped(name)) {
            Some(field) => Some(type_of(&field.shape)),
            None => self.open.then_some(Type::Dyn),
        }
    }
}

/// Strings that encode other values (timestamps, quantities) are not distinguished, so they are `dyn`.
fn type_of(shape: &Shape) -> Type<'_> {
    match shape {
        Shape::String => Type::String,
        Shape::Int32 | Shape::Int64 => Type::Int,
        Shape::Bool => Type::Bool,
        Shape::List(list) => Type::list(type_of(&list.item)),
        Shape::Map(map) => Type::map(type_of(&map.value)),
        Shape::Object(def) => Type::Schema(Schema(def.get())),
        _ => Type::Dyn,
    }
}
