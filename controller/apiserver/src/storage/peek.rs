//! Extracts single fields from stored JSON without decoding the rest. Selectors need only a few labels or fields of
//! each object.

use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use skiff_json::Value;
use std::borrow::Cow;
use std::fmt;

/// The value at `path`, if it exists.
pub fn peek(json: &[u8], path: &[&str]) -> Option<Value> {
    let mut decoder = skiff_json::Deserializer::from_slice(json);
    Step(path).deserialize(&mut decoder).ok().flatten()
}

/// The text at `path`.
pub fn peek_text(json: &[u8], path: &[&str]) -> Option<String> {
    match peek(json, path)? {
        Value::String(text) => Some(text),
        _ => None,
    }
}

/// A tree of field paths.
#[derive(Clone, Debug, Default)]
pub struct Paths(Vec<(String, Paths)>);

impl Paths {
    pub fn of<'a>(paths: impl IntoIterator<Item = Vec<&'a str>>) -> Paths {
        let mut all = Paths::default();
        for path in paths {
            all.add(&path);
        }
        all
    }

    fn add(&mut self, path: &[&str]) {
        let Some((first, rest)) = path.split_first() else { return };
        match self.0.iter_mut().find(|(name, _)| name == first) {
            // A parent path already includes this one.
            Some((_, below)) if below.0.is_empty() => {}
            Some((_, below)) if rest.is_empty() => below.0.clear(),
            Some((_, below)) => below.add(rest),
            None => {
                let mut below = Paths::default();
                below.add(rest);
                self.0.push(((*first).to_owned(), below));
            }
        }
    }
}

/// The object reduced to the given paths. Returns `None` if the bytes are not a JSON object.
pub fn project(json: &[u8], paths: &Paths) -> Option<Value> {
    let mut decoder = skiff_json::Deserializer::from_slice(json);
    Part(paths).deserialize(&mut decoder).ok().filter(Value::is_object)
}

struct Part<'p>(&'p Paths);

impl<'de> DeserializeSeed<'de> for Part<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, decoder: D) -> Result<Value, D::Error> {
        match self.0.0.is_empty() {
            true => serde::Deserialize::deserialize(decoder),
            false => decoder.deserialize_any(self),
        }
    }
}

impl<'de> Visitor<'de> for Part<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut found = skiff_json::Map::new();
        while let Some(key) = map.next_key::<Cow<'de, str>>()? {
            match self.0.0.iter().find(|(name, _)| *name == key) {
                Some((name, below)) => drop(found.insert(name.clone(), map.next_value_seed(Part(below))?)),
                None => drop(map.next_value::<IgnoredAny>()?),
            }
        }
        Ok(Value::Object(found))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Value, A::Error> {
        while seq.next_element::<IgnoredAny>()?.is_some() {}
        Ok(Value::Null)
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }
    fn visit_bool<E>(self, _: bool) -> Result<Value, E> {
        Ok(Value::Null)
    }
    fn visit_i64<E>(self, _: i64) -> Result<Value, E> {
        Ok(Value::Null)
    }
    fn visit_u64<E>(self, _: u64) -> Result<Value, E> {
        Ok(Value::Null)
    }
    fn visit_f64<E>(self, _: f64) -> Result<Value, E> {
        Ok(Value::Null)
    }
    fn visit_str<E>(self, _: &str) -> Result<Value, E> {
        Ok(Value::Null)
    }
}

struct Step<'p>(&'p [&'p str]);

impl<'de> DeserializeSeed<'de> for Step<'_> {
    type Value = Option<Value>;

    fn deserialize<D: Deserializer<'de>>(self, decoder: D) -> Result<Self::Value, D::Error> {
        if self.0.is_empty() {
            return serde::Deserialize::deserialize(decoder).map(Some);
        }
        decoder.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Step<'_> {
    type Value = Option<Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        while let Some(key) = map.next_key::<Cow<'de, str>>()? {
            if found.is_none() && key == self.0[0] {
                found = map.next_value_seed(Step(&self.0[1..]))?;
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(found)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
        while seq.next_element::<IgnoredAny>()?.is_some() {}
        Ok(None)
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(None)
    }
    fn visit_bool<E>(self, _: bool) -> Result<Self::Value, E> {
        Ok(None)
    }
    fn visit_i64<E>(self, _: i64) -> Result<Self::Value, E> {
        Ok(None)
    }
    fn visit_u64<E>(self, _: u64) -> Result<Self::Value, E> {
        Ok(None)
    }
    fn visit_f64<E>(self, _: f64) -> Result<Self::Value, E> {
        Ok(None)
    }
    fn visit_str<E>(self, _: &str) -> Result<Self::Value, E> {
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn projection_keeps_only_given_paths() {
        let check = |paths: &[&[&str]], expect: &str| {
            let json = br#"{"a":[1,{"b":2}],"metadata":{"labels":{"x":"y"},"n":null},"spec":{"nodeName":"n1","c":{"d":1,"e":2}},"t":"u"}"#;
            let found = project(json, &Paths::of(paths.iter().map(|path| path.to_vec())));
            assert_eq!(found.unwrap_or_default().to_string(), expect, "{paths:?}");
        };
        check(&[&["metadata", "labels"], &["t"]], r#"{"metadata":{"labels":{"x":"y"}},"t":"u"}"#);
        check(&[&["spec", "c", "d"], &["spec", "nodeName"]], r#"{"spec":{"nodeName":"n1","c":{"d":1}}}"#);
        check(&[&["spec", "c", "d"], &["spec", "c"]], r#"{"spec":{"c":{"d":1,"e":2}}}"#);
        check(&[&["spec", "c"], &["spec", "c", "d"]], r#"{"spec":{"c":{"d":1,"e":2}}}"#);
        check(&[&["a", "b"], &["t", "u"], &["none"]], r#"{"a":null,"t":null}"#);
        assert!(project(b"[7", &Paths::of([vec!["a"]])).is_none());
        assert!(project(b"[7]", &Paths::of([vec!["a"]])).is_none());
    }

    #[test]
    fn peeks_existing_paths() {
        let check = |path: &[&str], expect: Option<&str>| {
            let json =
                br#"{"a":[1,{"b":2}],"metadata":{"labels":{"x":"y"},"n":null},"spec":{"nodeName":"n1"},"t":"u"}"#;
            assert_eq!(peek(json, path).map(|v| v.to_string()).as_deref(), expect, "{path:?}");
        };
        check(&["metadata", "labels"], Some(r#"{"x":"y"}"#));
        check(&["spec", "nodeName"], Some("\"n1\""));
        check(&["spec", "other"], None);
        check(&["a", "b"], None);
        check(&["t", "u"], None);
        check(&["metadata", "n"], Some("null"));
    }
}
