//! Lenient deserialization, so that internal components can read every object that the API server accepted.
//!
//! Rust types are stricter than the API: a number may overflow, a time may be out of range, or a string may appear in
//! place of a list. Such a field becomes the nearest valid value or the default, and all other fields are preserved.
//! This works for any serde type, because the fallback is in the deserializer.
//!
//! Objects are parsed strictly first, and a second time only if that fails.

use crate::meta::parse_time;
use k8s_openapi::api::{apps, authentication, authorization, batch, certificates, coordination, core};
use k8s_openapi::api::{discovery, networking, policy, rbac, storage};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::de::{DeserializeOwned, DeserializeSeed, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, forward_to_deserialize_any};
use skiff_json::{Error, Map, Value};

/// A type that is decoded from the JSON of an API object.
///
/// The Kubernetes kinds implement it here without generics, so their large deserializers are compiled once, not in
/// every crate that reads them.
pub trait Decode: DeserializeOwned {
    /// Decodes leniently. Fails only if `json` is not a JSON object, which the API server never stores.
    fn decode(json: &[u8]) -> Result<Self, Error> {
        read(json)
    }

    /// Decodes strictly: a field that does not fit its type is an error.
    fn decode_exact(json: &[u8]) -> Result<Self, Error> {
        skiff_json::from_slice(json)
    }
}

macro_rules! decode_here {
    ($($kind:ty),*) => {
        $(impl Decode for $kind {
            #[inline(never)]
            fn decode(json: &[u8]) -> Result<Self, Error> {
                read(json)
            }

            #[inline(never)]
            fn decode_exact(json: &[u8]) -> Result<Self, Error> {
                skiff_json::from_slice(json)
            }
        })*
    };
}

decode_here!(
    core::v1::ConfigMap,
    core::v1::Endpoints,
    core::v1::Event,
    core::v1::Namespace,
    core::v1::Node,
    core::v1::PersistentVolume,
    core::v1::PersistentVolumeClaim,
    core::v1::Pod,
    core::v1::PodTemplateSpec,
    core::v1::ReplicationController,
    core::v1::ResourceQuota,
    core::v1::Secret,
    core::v1::Service,
    core::v1::ServiceAccount
);
decode_here!(
    apps::v1::ControllerRevision,
    apps::v1::DaemonSet,
    apps::v1::Deployment,
    apps::v1::ReplicaSet,
    apps::v1::StatefulSet
);
decode_here!(authentication::v1::SelfSubjectReview, authentication::v1::TokenRequest);
decode_here!(authorization::v1::SelfSubjectAccessReview);
decode_here!(batch::v1::CronJob, batch::v1::Job);
decode_here!(certificates::v1::CertificateSigningRequest);
decode_here!(coordination::v1::Lease);
decode_here!(discovery::v1::EndpointSlice);
decode_here!(networking::v1::Ingress, networking::v1::IngressClass, networking::v1::NetworkPolicy);
decode_here!(policy::v1::PodDisruptionBudget);
decode_here!(rbac::v1::ClusterRole, rbac::v1::ClusterRoleBinding, rbac::v1::RoleBinding);
decode_here!(storage::v1::CSIDriver, storage::v1::CSINode, storage::v1::StorageClass, storage::v1::VolumeAttachment);
decode_here!(ObjectMeta, Map, Value, Vec<String>);

fn read<T: DeserializeOwned>(json: &[u8]) -> Result<T, Error> {
    skiff_json::from_slice(json).or_else(|_| {
        let object = Value::Object(skiff_json::from_slice::<Map>(json)?);
        value(&object)
    })
}

/// Deserializes a value leniently, falling back to the type's empty value.
fn value<'v, T: Deserialize<'v>>(value: &'v Value) -> Result<T, Error> {
    let attempts = [Lenient { value, should_clamp: false }, Lenient { value, should_clamp: true }];
    attempts
        .into_iter()
        .find_map(|attempt| T::deserialize(attempt).ok())
        .map_or_else(|| T::deserialize(EmptyDeserializer), Ok)
}

/// A deserializer that skips or clamps invalid parts.
#[derive(Clone, Copy)]
struct Lenient<'v> {
    value: &'v Value,
    /// Set on the second attempt, in which untyped numbers are clamped to 32 bits and times to the representable range.
    should_clamp: bool,
}

impl Lenient<'_> {
    /// The nearest integer within the bounds.
    fn number(self, min: i128, max: i128) -> Result<i128, Error> {
        let Value::Number(number) = self.value else { return Err(Error::custom("not a number")) };
        let integer = number.as_i64().map(i128::from).or(number.as_u64().map(i128::from));
        // A cast from a float saturates.
        let integer = integer.or(number.as_f64().map(|number| number as i128));
        Ok(integer.unwrap_or_default().clamp(min, max))
    }
}

/// Deserializes an integer, clamped to its type.
macro_rules! nearest {
    ($($read:ident, $visit:ident, $type:ident;)*) => {
        $(fn $read<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            let nearest = self.number($type::MIN as i128, $type::MAX as i128)?;
            // It is within the type's range.
            visitor.$visit(nearest as $type)
        })*
    };
}

impl<'de> Deserializer<'de> for Lenient<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value {
            Value::Null => visitor.visit_unit(),
            Value::Bool(boolean) => visitor.visit_bool(*boolean),
            Value::Number(_) if self.should_clamp => self.deserialize_i32(visitor),
            Value::Number(number) => number.deserialize_any(visitor),
            Value::String(text) => match parse_time(text).filter(|_| self.should_clamp) {
                Some(time) => visitor.visit_string(time.to_string()),
                None => visitor.visit_borrowed_str(text),
            },
            Value::Array(list) => visitor.visit_seq(Elements(list.iter())),
            Value::Object(map) => visitor.visit_map(Fields { rest: map.iter(), value: &Value::Null }),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.value.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    nearest! {
        deserialize_i8, visit_i8, i8;
        deserialize_i16, visit_i16, i16;
        deserialize_i32, visit_i32, i32;
        deserialize_i64, visit_i64, i64;
        deserialize_u8, visit_u8, u8;
        deserialize_u16, visit_u16, u16;
        deserialize_u32, visit_u32, u32;
        deserialize_u64, visit_u64, u64;
    }

    forward_to_deserialize_any! {
        bool i128 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

/// The fields of an object. Unreadable ones are treated as absent.
struct Fields<'v> {
    rest: skiff_json::Iter<'v>,
    value: &'v Value,
}

impl<'de> MapAccess<'de> for Fields<'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        let Some((key, value)) = self.rest.next() else { return Ok(None) };
        self.value = value;
        seed.deserialize(serde::de::value::BorrowedStrDeserializer::new(key)).map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(Lenient { value: self.value, should_clamp: false })
    }

    fn next_value<V: Deserialize<'de>>(&mut self) -> Result<V, Error> {
        value(self.value)
    }

    fn next_entry<K: Deserialize<'de>, V: Deserialize<'de>>(&mut self) -> Result<Option<(K, V)>, Error> {
        let Some(key) = self.next_key()? else { return Ok(None) };
        Ok(Some((key, self.next_value()?)))
    }
}

/// The elements of a list, skipping unreadable ones.
struct Elements<'v>(std::slice::Iter<'v, Value>);

impl<'de> SeqAccess<'de> for Elements<'de> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        self.0.next().map(|value| seed.deserialize(Lenient { value, should_clamp: false })).transpose()
    }

    fn next_element<T: Deserialize<'de>>(&mut self) -> Result<Option<T>, Error> {
        Ok(self.0.find_map(|element| T::deserialize(Lenient { value: element, should_clamp: false }).ok()))
    }
}

/// A deserializer for absent values: false, zero or empty.
struct EmptyDeserializer;

/// Defines methods that yield an empty value.
macro_rules! nothing {
    ($($read:ident: $visit:ident($($nothing:expr)?);)*) => {
        $(fn $read<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit($($nothing)?)
        })*
    };
}

impl<'de> Deserializer<'de> for EmptyDeserializer {
    type Error = Error;

    nothing! {
        deserialize_any: visit_unit();
        deserialize_option: visit_none();
        deserialize_bool: visit_bool(false);
        deserialize_i8: visit_i8(0);
        deserialize_i16: visit_i16(0);
        deserialize_i32: visit_i32(0);
        deserialize_i64: visit_i64(0);
        deserialize_u8: visit_u8(0);
        deserialize_u16: visit_u16(0);
        deserialize_u32: visit_u32(0);
        deserialize_u64: visit_u64(0);
        deserialize_f32: visit_f32(0.0);
        deserialize_f64: visit_f64(0.0);
        deserialize_str: visit_str("");
        deserialize_string: visit_str("");
        deserialize_seq: visit_seq(Elements([].iter()));
        deserialize_map: visit_map(serde::de::value::MapDeserializer::new(std::iter::empty::<(&str, &str)>()));
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_map(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    forward_to_deserialize_any! {
        i128 u128 char bytes byte_buf unit unit_struct tuple tuple_struct enum identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::apps::v1::Deployment;
    use skiff_json::json;

    #[test]
    fn invalid_fields_are_clamped_or_defaulted() {
        let check = |label: &str, object: Value, expected_fields: Value| {
            let read: Deployment = read(object.to_string().as_bytes()).unwrap();
            let mut read = json!(read);
            let fields = read.as_object_mut().unwrap();
            fields.retain(|field, _| !matches!(field.as_str(), "apiVersion" | "kind"));
            let mut expected =
                json!({"metadata": {"name": "d", "labels": {"a": "b"}}, "spec": {"selector": {}, "template": {}}});
            merge(&mut expected, expected_fields);
            assert_eq!(read, expected, "{label}");
        };

        let deployment = |change: Value| {
            let mut object = json!({"metadata": {"name": "d", "labels": {"a": "b"}}, "spec": {}});
            merge(&mut object, change);
            object
        };

        let spec = |spec: Value| json!({"spec": spec});
        check("a valid value", deployment(spec(json!({"replicas": 3}))), spec(json!({"replicas": 3})));
        check("too large", deployment(spec(json!({"replicas": 1_u64 << 40}))), spec(json!({"replicas": i32::MAX})));
        check("too small", deployment(spec(json!({"replicas": i64::MIN}))), spec(json!({"replicas": i32::MIN})));
        check("a fraction", deployment(spec(json!({"replicas": 2.0}))), spec(json!({"replicas": 2})));
        check("null", deployment(spec(json!({"replicas": null, "paused": true}))), spec(json!({"paused": true})));
        check("wrong type", deployment(spec(json!({"replicas": "3", "paused": true}))), spec(json!({"paused": true})));
        check("a spec that is not an object", deployment(spec(json!([7]))), json!({"spec": null}));

        let rolling = |surge: Value| spec(json!({"strategy": {"rollingUpdate": {"maxSurge": surge}}}));
        check("an int-or-string that is too large", deployment(rolling(json!(1_u64 << 40))), rolling(json!(i32::MAX)));
        let created_at = |time: &str| json!({"metadata": {"creationTimestamp": time}});
        check("a valid timestamp", deployment(created_at("2026-01-01T00:00:00Z")), created_at("2026-01-01T00:00:00Z"));
        check(
            "a timestamp past the supported maximum",
            deployment(created_at("9999-12-31T23:59:59Z")),
            created_at("9999-12-30T22:00:00Z"),
        );
        check("an invalid timestamp", deployment(created_at("soon")), json!({}));

        let labels = json!({"metadata": {"labels": {"a": 7, "c": "d"}}});
        check("one invalid map value", deployment(labels), json!({"metadata": {"labels": {"a": "", "c": "d"}}}));
        let containers = |list: Value| spec(json!({"template": {"spec": {"containers": list}}}));
        check(
            "one invalid list item",
            deployment(containers(json!([{"name": "c"}, 7]))),
            containers(json!([{"name": "c"}])),
        );
    }

    /// Merges one document into another. Null removes a field.
    fn merge(into: &mut Value, from: Value) {
        match (into, from) {
            (Value::Object(into), Value::Object(from)) => from.into_iter().for_each(|(field, value)| {
                if value.is_null() && into.contains_key(&field) {
                    into.remove(&field);
                } else {
                    merge(into.entry(field).or_insert(Value::Null), value);
                }
            }),
            (into, from) => *into = from,
        }
    }

    #[test]
    fn rejects_non_objects() {
        for json in ["", "7", "[]", "{", "null"] {
            assert!(read::<Deployment>(json.as_bytes()).is_err(), "{json}");
        }
    }
}
