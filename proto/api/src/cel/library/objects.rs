//! CEL constructors for mutations: apply configurations (`Object.spec{...}`) and JSON Patch operations.
//!
//! Source: Kubernetes documentation, "Mutating Admission Policy".

use super::text;
use crate::cel::budget::take;
use cel::common::types::{CelMap, CelMapKey, CelString, CelStruct, MAP_TYPE, STRING_TYPE};
use cel::common::value::CowVal;
use cel::{DeclarationError, Env, ExecutionError, add_overload};

pub(super) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    /// Escapes a key for use in a JSON Patch path.
    fn escape_key(key: &CelString<'_>) -> CelString<'static> {
        text(key.inner().replace('~', "~0").replace('/', "~1"))
    }
    add_overload!(env, fn escape_key: (CelString) -> CelString, name = "jsonpatch.escapeKey")?;
    env.add_overload("@object", "@object", vec![STRING_TYPE, MAP_TYPE], object)
}

/// Constructs a value of the named type with the given fields.
fn object<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [name, fields] = take(args)?;
    let name: &CelString<'_> = name.downcast_ref().ok_or_else(ExecutionError::missing_argument_or_target)?;
    let name = name.inner().to_string();
    let is_known = name == "JSONPatch" || name == "Object" || name.starts_with("Object.");
    if !is_known {
        return Err(ExecutionError::undeclared_reference(&name));
    }

    let mut object = CelStruct::new(name);
    let fields: &CelMap<'v> = fields.downcast_ref().ok_or_else(ExecutionError::missing_argument_or_target)?;
    for (key, value) in fields.inner() {
        if let CelMapKey::String(key) = key {
            object.add_field_value(key.inner().to_string(), CowVal::Owned(value.clone()));
        }
    }
    Ok(CowVal::owned(object))
}
