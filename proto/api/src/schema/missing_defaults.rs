//! Streaming check for whether a stored object is missing schema defaults.
//!
//! Defaults that were added to the schema after an object was stored are applied on read. Most objects need none, so
//! their JSON is scanned once against the defaulted paths without being decoded.
//!
//! Source: Kubernetes documentation, "Defaulting", on reads from storage.

use super::{Absent, Shape, TypeDef, TypeRef};
use serde::Deserialize as _;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use std::borrow::Cow;
use std::fmt;

/// The tree of paths that lead to defaults.
#[derive(Debug)]
pub(crate) enum Defaulted {
    Members(Vec<Member>),
    /// Applies to every list item or map value.
    Each(Box<Defaulted>),
}

#[derive(Debug)]
pub(crate) struct Member {
    name: Box<str>,
    has_default: bool,
    nullable: bool,
    nested: Option<Defaulted>,
}

impl Defaulted {
    /// Returns `None` if the type has no defaults.
    pub fn of(def: &TypeDef) -> Option<Defaulted> {
        let member = |field: &super::Field| {
            let Absent::Preserved { default, nullable } = &field.absent else { return None };
            let has_default = default.is_some();
            let nested = Defaulted::of_shape(&field.shape);
            let member = Member { name: (*field.name).into(), has_default, nullable: *nullable, nested };
            Some(member).filter(|member| member.has_default || member.nested.is_some())
        };
        let members: Vec<Member> = def.fields.iter().filter_map(member).collect();
        (!members.is_empty()).then_some(Defaulted::Members(members))
    }

    fn of_shape(shape: &Shape) -> Option<Defaulted> {
        match shape {
            Shape::Object(TypeRef::Inline(def)) => Defaulted::of(def),
            Shape::List(list) => Defaulted::of_shape(&list.item).map(|item| Defaulted::Each(item.into())),
            Shape::Map(map) => Defaulted::of_shape(&map.value).map(|value| Defaulted::Each(value.into())),
            _ => None,
        }
    }

    /// Whether the JSON is missing a default. False for invalid JSON.
    pub fn lacks(&self, json: &[u8]) -> bool {
        let mut decoder = skiff_json::Deserializer::from_slice(json);
        ValueSeed(Some(self)).deserialize(&mut decoder).ok().flatten().unwrap_or_default()
    }
}

/// Scans one value. Yields `None` for null, and otherwise whether a default is missing.
struct ValueSeed<'s>(Option<&'s Defaulted>);

impl<'de> DeserializeSeed<'de> for ValueSeed<'_> {
    type Value = Option<bool>;

    fn deserialize<D: Deserializer<'de>>(self, decoder: D) -> Result<Option<bool>, D::Error> {
        match self.0 {
            Some(nested) => decoder.deserialize_any(Walk(nested)),
            None => Ok(Option::<IgnoredAny>::deserialize(decoder)?.map(|_| false)),
        }
    }
}

struct Walk<'s>(&'s Defaulted);

impl<'de> Visitor<'de> for Walk<'_> {
    type Value = Option<bool>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Option<bool>, A::Error> {
        let mut is_missing = false;
        let mut present_count = 0;
        while let Some(key) = map.next_key::<Cow<'de, str>>()? {
            let member = match self.0 {
                Defaulted::Each(nested) => {
                    is_missing |= map.next_value_seed(ValueSeed(Some(nested)))?.unwrap_or_default();
                    continue;
                }
                Defaulted::Members(members) => members.iter().find(|member| *member.name == *key),
            };
            let value = map.next_value_seed(ValueSeed(member.and_then(|member| member.nested.as_ref())))?;
            is_missing |= value.unwrap_or_default();
            let is_present = |member: &&Member| member.has_default && (value.is_some() || member.nullable);
            present_count += usize::from(member.as_ref().is_some_and(is_present));
        }

        let Defaulted::Members(members) = self.0 else { return Ok(Some(is_missing)) };
        Ok(Some(is_missing || present_count < members.iter().filter(|member| member.has_default).count()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Option<bool>, A::Error> {
        let nested = match self.0 {
            Defaulted::Each(nested) => Some(&**nested),
            Defaulted::Members(_) => None,
        };
        let mut is_missing = false;
        while let Some(item) = seq.next_element_seed(ValueSeed(nested))? {
            is_missing |= item.unwrap_or_default();
        }
        Ok(Some(is_missing))
    }

    fn visit_unit<E>(self) -> Result<Option<bool>, E> {
        Ok(None)
    }

    // The value's type does not match the current schema, so there is nothing to default.
    fn visit_bool<E>(self, _: bool) -> Result<Option<bool>, E> {
        Ok(Some(false))
    }
    fn visit_i64<E>(self, _: i64) -> Result<Option<bool>, E> {
        Ok(Some(false))
    }
    fn visit_u64<E>(self, _: u64) -> Result<Option<bool>, E> {
        Ok(Some(false))
    }
    fn visit_f64<E>(self, _: f64) -> Result<Option<bool>, E> {
        Ok(Some(false))
    }
    fn visit_str<E>(self, _: &str) -> Result<Option<bool>, E> {
        Ok(Some(false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::{Value, json};

    /// The check is true exactly when defaulting would change the object.
    #[test]
    fn check_agrees_with_defaulting() {
        let crew = json!({"type": "object", "properties": {"name": {"type": "string"}, "role": {"type": "string", "default": "hand"}}});
        let spec = json!({"type": "object", "properties": {
            "length": {"type": "integer", "default": 7},
            "flag": {"type": "string", "nullable": true, "default": "white"},
            "crew": {"type": "array", "items": crew},
            "boats": {"type": "object", "additionalProperties": crew},
            "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}});
        let schema =
            |spec: &Value| json!({"type": "object", "properties": {"spec": spec, "status": {"type": "object"}}});
        let def = TypeDef::from_openapi(&schema(&spec)).expect("a schema");
        let defaulted = Defaulted::of(&def).expect("it has defaults");

        let check = |spec: Value, expected: bool| {
            let object = json!({"kind": "Boat", "metadata": {"name": "a"}, "spec": spec, "status": {"length": 1}});
            let mut filled = object.clone();
            def.fill(&mut filled);
            assert_eq!(filled != object, expected, "{object}");
            assert_eq!(defaulted.lacks(object.to_string().as_bytes()), expected, "{object}");
        };

        let complete_spec = |key: &str, value: Value| {
            let mut spec = json!({"length": 7, "flag": "white"});
            spec[key] = value;
            spec
        };

        check(json!({}), true);
        check(json!({"length": 7}), true);
        check(complete_spec("length", Value::Null), true);
        check(complete_spec("flag", Value::Null), false);
        check(complete_spec("crew", json!([])), false);
        check(complete_spec("crew", json!([{"name": "a", "role": "cook"}])), false);
        check(complete_spec("crew", json!([{"role": "cook"}, {"name": "a"}])), true);
        check(complete_spec("boats", json!({"x": {"role": "cook"}})), false);
        check(complete_spec("boats", json!({"x": {"role": "cook"}, "y": {}})), true);
        check(complete_spec("free", json!({"crew": [{}], "n": null})), false);
        check(json!("odd"), false);

        assert!(
            Defaulted::of(&TypeDef::from_openapi(&schema(&json!({"type": "object"}))).expect("a schema")).is_none()
        );
        assert!(!defaulted.lacks(b"{") && !defaulted.lacks(b"7"));
    }
}
