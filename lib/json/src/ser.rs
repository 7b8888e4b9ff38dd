//! Serde's writing side: a value to any format, and any type to a value.

use crate::name::Name;
use crate::tree::{Map, Value};
use serde::ser::{self, Error as _, Serialize, Serializer};
use serde_json::{Error, Number, Result};

/// Converts a type to a value.
pub fn to_value(source: impl Serialize) -> Result<Value> {
    source.serialize(Builder)
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, encoder: S) -> std::result::Result<S::Ok, S::Error> {
        match self {
            Value::Null => encoder.serialize_unit(),
            Value::Bool(flag) => flag.serialize(encoder),
            Value::Number(number) => number.serialize(encoder),
            Value::String(text) => text.serialize(encoder),
            Value::Array(items) => items.serialize(encoder),
            Value::Object(map) => map.serialize(encoder),
        }
    }
}

impl Serialize for Map {
    fn serialize<S: Serializer>(&self, encoder: S) -> std::result::Result<S::Ok, S::Error> {
        encoder.collect_map(self)
    }
}

struct Builder;

macro_rules! scalars {
    ($($method:ident: $type:ty),*) => {$(
        fn $method(self, scalar: $type) -> Result<Value> {
            Ok(scalar.into())
        }
    )*};
}

/// An enum variant with data is an object with one member.
fn in_variant(variant: Option<&str>, value: Value) -> Value {
    match variant {
        Some(name) => [(name, value)].into_iter().collect(),
        None => value,
    }
}

fn checked_number(number: Option<Number>) -> Result<Value> {
    number.map(Value::Number).ok_or_else(|| Error::custom("the number does not fit in 64 bits"))
}

impl Serializer for Builder {
    type Ok = Value;
    type Error = Error;
    type SerializeSeq = Items;
    type SerializeTuple = Items;
    type SerializeTupleStruct = Items;
    type SerializeTupleVariant = Items;
    type SerializeMap = Fields;
    type SerializeStruct = Fields;
    type SerializeStructVariant = Fields;

    scalars!(serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64, serialize_f64: f64);
    scalars!(serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64);
    scalars!(serialize_bool: bool, serialize_str: &str, serialize_bytes: &[u8]);

    fn serialize_i128(self, number: i128) -> Result<Value> {
        checked_number(Number::from_i128(number))
    }

    fn serialize_u128(self, number: u128) -> Result<Value> {
        checked_number(Number::from_u128(number))
    }

    fn serialize_f32(self, number: f32) -> Result<Value> {
        Ok(f64::from(number).into())
    }

    fn serialize_char(self, character: char) -> Result<Value> {
        Ok(character.to_string().into())
    }

    fn serialize_unit(self) -> Result<Value> {
        Ok(Value::Null)
    }

    fn serialize_none(self) -> Result<Value> {
        Ok(Value::Null)
    }

    fn serialize_unit_struct(self, _: &str) -> Result<Value> {
        Ok(Value::Null)
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Result<Value> {
        Ok(variant.into())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, inner: &T) -> Result<Value> {
        inner.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, inner: &T) -> Result<Value> {
        inner.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(self, _: &str, _: u32, name: &str, inner: &T) -> Result<Value> {
        Ok(in_variant(Some(name), inner.serialize(self)?))
    }

    fn serialize_seq(self, len: Option<usize>) -> Result<Items> {
        Ok(Items { variant: None, items: Vec::with_capacity(len.unwrap_or(0)) })
    }

    fn serialize_tuple(self, len: usize) -> Result<Items> {
        self.serialize_seq(Some(len))
    }

    fn serialize_tuple_struct(self, _: &str, len: usize) -> Result<Items> {
        self.serialize_seq(Some(len))
    }

    fn serialize_tuple_variant(self, _: &str, _: u32, variant: &'static str, len: usize) -> Result<Items> {
        Ok(Items { variant: Some(variant), items: Vec::with_capacity(len) })
    }

    fn serialize_map(self, len: Option<usize>) -> Result<Fields> {
        Ok(Fields { variant: None, fields: Vec::with_capacity(len.unwrap_or(0)) })
    }

    fn serialize_struct(self, _: &str, len: usize) -> Result<Fields> {
        self.serialize_map(Some(len))
    }

    fn serialize_struct_variant(self, _: &str, _: u32, variant: &'static str, len: usize) -> Result<Fields> {
        Ok(Fields { variant: Some(variant), fields: Vec::with_capacity(len) })
    }
}

struct Items {
    variant: Option<&'static str>,
    items: Vec<Value>,
}

macro_rules! sequences {
    ($($kind:ident: $method:ident),*) => {$(
        impl ser::$kind for Items {
            type Ok = Value;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, item: &T) -> Result<()> {
                self.items.push(item.serialize(Builder)?);
                Ok(())
            }

            fn end(self) -> Result<Value> {
                Ok(in_variant(self.variant, Value::Array(self.items)))
            }
        }
    )*};
}

sequences!(SerializeSeq: serialize_element, SerializeTuple: serialize_element);
sequences!(SerializeTupleStruct: serialize_field, SerializeTupleVariant: serialize_field);

struct Fields {
    variant: Option<&'static str>,
    fields: Vec<(Name, Value)>,
}

impl ser::SerializeMap for Fields {
    type Ok = Value;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<()> {
        let key = match key.serialize(Builder)? {
            Value::String(text) => text,
            scalar @ (Value::Number(_) | Value::Bool(_)) => scalar.to_string(),
            _ => return Err(Error::custom("the key of a JSON object must be a string")),
        };
        self.fields.push((Name::new(key), Value::Null));
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
        let (_, last) = self.fields.last_mut().ok_or_else(|| Error::custom("a value came before its key"))?;
        *last = value.serialize(Builder)?;
        Ok(())
    }

    fn end(self) -> Result<Value> {
        Ok(in_variant(self.variant, Value::Object(Map::from_names(self.fields.into_iter()))))
    }
}

macro_rules! structs {
    ($($kind:ident),*) => {$(
        impl ser::$kind for Fields {
            type Ok = Value;
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, key: &'static str, value: &T) -> Result<()> {
                self.fields.push((Name::new(key), value.serialize(Builder)?));
                Ok(())
            }

            fn end(self) -> Result<Value> {
                ser::SerializeMap::end(self)
            }
        }
    )*};
}

structs!(SerializeStruct, SerializeStructVariant);
