//! The Kubernetes CEL function libraries, one per file.
//!
//! Source: Kubernetes documentation, "CEL options, language features, and libraries".

mod addresses;
mod authorizer;
mod formats;
mod lists;
mod objects;
mod patterns;
mod quantities;
mod semver;
mod sets;
mod strings;
mod urls;

use crate::cel::Item;
use cel::common::types::{CelBytes, CelList, CelMap, CelOptional, CelString, CelStruct, Type};
use cel::common::value::{CowVal, StaticVal, Val};
use cel::{DeclarationError, Env, ExecutionError};

pub use authorizer::{AccessCheck, AuthorizationDecision, Authorizer, Subject};
pub(crate) use authorizer::{authorizer_value, resource_check};
pub(super) use patterns::is_pattern;
pub(super) use quantities::amount;
pub(super) use semver::version;

pub(super) fn extension(env: &mut Env) -> Result<(), DeclarationError> {
    for declare in [
        urls::declare,
        quantities::declare,
        addresses::declare,
        patterns::declare,
        lists::declare,
        sets::declare,
        semver::declare,
        formats::declare,
        authorizer::declare,
        strings::declare,
        objects::declare,
    ] {
        declare(env)?;
    }
    Ok(())
}

/// Declares an opaque CEL type that only library functions construct.
macro_rules! opaque_type {
    ($(#[$about:meta])* $name:ident($inner:ty) = $type:literal) => {
        $(#[$about])*
        #[derive(Debug, Clone)]
        pub(super) struct $name(pub(super) $inner);

        impl cel::common::value::Val for $name {
            fn get_type(&self) -> &cel::common::types::Type {
                <Self as cel::common::value::Val>::cel_type()
            }
            fn cel_type() -> &'static cel::common::types::Type {
                static TYPE: cel::common::types::Type = cel::common::types::Type::new_unspecified_type($type);
                &TYPE
            }
            fn equals(&self, other: &dyn cel::common::value::Val) -> bool {
                other.downcast_ref::<$name>().is_some_and(|other| other.0 == self.0)
            }
            fn clone_as_boxed<'v>(&self) -> Box<dyn cel::common::value::Val + 'v> {
                Box::new(self.clone())
            }
            fn as_any(&self) -> Option<&dyn std::any::Any> {
                Some(self)
            }
        }
        impl cel::common::value::StaticVal for $name {}
    };
}
use opaque_type;

fn function_error(function: &str, message: impl ToString) -> ExecutionError {
    ExecutionError::function_error(function, message)
}

fn text(value: impl Into<String>) -> CelString<'static> {
    CelString::from(value.into())
}

fn texts(values: impl IntoIterator<Item = String>) -> CelList<'static> {
    CelList::from(values.into_iter().map(|value| Box::new(text(value)) as Box<dyn Val>).collect::<Vec<_>>())
}

fn name_of(kind: &Type) -> String {
    kind.name().to_string()
}

/// Deep-copies a value so that it no longer borrows from its context.
///
/// # Errors
/// Fails if the type is unknown.
pub(super) fn to_owned_val(value: &dyn Val) -> Result<Box<dyn Val>, ExecutionError> {
    fn copy_as<T: StaticVal + Clone>(value: &dyn Val) -> Option<Box<dyn Val>> {
        value.downcast_ref::<T>().map(|value| Box::new(value.clone()) as Box<dyn Val>)
    }

    if let Some(value) = value.downcast_ref::<CelString<'_>>() {
        return Ok(Box::new(text(value.inner())));
    }
    if let Some(value) = value.downcast_ref::<CelBytes<'_>>() {
        return Ok(Box::new(CelBytes::from(value.inner().to_vec())));
    }
    if let Some(items) = value.downcast_ref::<CelList<'_>>() {
        let items = items.inner().iter().map(|item| to_owned_val(&**item)).collect::<Result<Vec<_>, _>>()?;
        return Ok(Box::new(CelList::from(items)));
    }
    if let Some(members) = value.downcast_ref::<CelMap<'_>>() {
        let copy_member = |(key, member): (&cel::common::types::CelMapKey<'_>, &Item<'_>)| {
            Ok((key.clone().into_static(), to_owned_val(&**member)?))
        };
        let members = members
            .inner()
            .iter()
            .map(copy_member)
            .collect::<Result<std::collections::HashMap<_, _>, ExecutionError>>()?;
        return Ok(Box::new(CelMap::from(members)));
    }
    if let Some(value) = value.downcast_ref::<CelOptional<'_>>() {
        let inner = value.option().map(to_owned_val).transpose()?;
        return Ok(Box::new(CelOptional::from(inner)));
    }
    if let Some(object) = value.downcast_ref::<CelStruct<'_>>() {
        let mut copy = CelStruct::new(object.name().to_string());
        for (name, field) in object.field_values() {
            copy.add_field_value(name, CowVal::Owned(to_owned_val(&*field)?));
        }
        return Ok(Box::new(copy));
    }

    let copiers = [
        copy_as::<urls::Url>,
        copy_as::<quantities::Amount>,
        copy_as::<addresses::Ip>,
        copy_as::<addresses::Cidr>,
        copy_as::<semver::Semver>,
        copy_as::<formats::Format>,
        copy_as::<authorizer::Decision>,
        copy_as::<authorizer::AuthorizerValue>,
        copy_as::<authorizer::ResourceCheck>,
        copy_as::<cel::common::types::CelBool>,
        copy_as::<cel::common::types::CelInt>,
        copy_as::<cel::common::types::CelUInt>,
        copy_as::<cel::common::types::CelDouble>,
        copy_as::<cel::common::types::CelNull>,
        copy_as::<cel::common::types::CelDuration>,
        copy_as::<cel::common::types::CelTimestamp>,
        copy_as::<cel::common::types::CelType>,
    ];

    let unknown =
        || function_error("variables", format!("a value of type {} cannot be a variable", name_of(value.get_type())));
    copiers.iter().find_map(|copy| copy(value)).ok_or_else(unknown)
}
