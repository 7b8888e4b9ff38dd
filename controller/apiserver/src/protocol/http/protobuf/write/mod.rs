//! Encodes stored JSON directly as protobuf; the inverse of [`super::read`].
//!
//! JSON keys come in any order, but the output must be ordered by field number, length-prefixed, and include the empty
//! fields that Go writes. Fields are therefore written as they arrive and reordered at the end of each message. Objects
//! are never parsed into values, and raw JSON fields are copied verbatim.

use super::table::{self, Field, Message, Shape, Type, Zero};
use jiff::{SignedDuration, Timestamp};
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use skiff_json::RawValue;
use std::borrow::Cow;
use std::fmt;
use std::ops::Range;

/// Protobuf wire types.
const VARINT: u64 = 0;
const FIXED64: u64 = 1;
const LENGTH_DELIMITED: u64 = 2;

/// An encoded field that has not been reordered yet.
struct Part {
    field: &'static Field,
    bytes: Range<usize>,
}

/// Writes messages into one buffer.
#[derive(Default)]
pub struct Writer {
    pub out: Vec<u8>,
    parts: Vec<Part>,
}

impl Writer {
    /// Appends an object without its length: the fields of a message, in order.
    pub fn object(&mut self, descriptor: &'static Message, json: &[u8]) -> Result<(), skiff_json::Error> {
        ObjectSeed { writer: self, descriptor, number: None }
            .deserialize(&mut skiff_json::Deserializer::from_slice(json))
    }

    /// Appends an object as the field `number` of the message that is being written.
    pub fn field(&mut self, number: u64, descriptor: &'static Message, json: &[u8]) -> Result<(), skiff_json::Error> {
        ObjectSeed { writer: self, descriptor, number: Some(number) }
            .deserialize(&mut skiff_json::Deserializer::from_slice(json))
    }

    /// Appends the field `number` with these bytes.
    pub fn bytes(&mut self, number: u64, bytes: &[u8]) {
        self.out.extend_from_slice(FieldHeader::of(number, bytes.len()).as_slice());
        self.out.extend_from_slice(bytes);
    }

    fn number(&mut self, number: u64, value: u64) {
        let mut header = FieldHeader::default();
        header.varint(number << 3 | VARINT);
        header.varint(value);
        self.out.extend_from_slice(header.as_slice());
    }

    /// Wraps the bytes after `prefix` as field `number`, replacing the range `prefix` with its header.
    fn close(&mut self, number: u64, prefix: Range<usize>) {
        let header = FieldHeader::of(number, self.out.len() - prefix.end);
        self.out.splice(prefix, header.bytes.into_iter().take(header.len));
    }

    /// Reads a message's fields and appends them in order. Returns the range of the unordered copy, which the caller
    /// discards.
    fn fields<'de, A: MapAccess<'de>>(
        &mut self,
        descriptor: &'static Message,
        mut map: A,
    ) -> Result<Range<usize>, A::Error> {
        let start = self.out.len();
        let first_part = self.parts.len();

        while let Some(known_field) = map.next_key_seed(Name(descriptor))? {
            let Some(field) = known_field else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            let field_start = self.out.len();
            map.next_value_seed(Content { writer: self, number: field.number, field, is_entry: false })?;
            if self.out.len() > field_start {
                self.parts.push(Part { field, bytes: field_start..self.out.len() });
            }
        }

        let unordered = start..self.out.len();
        self.arrange(descriptor, first_part);
        self.parts.truncate(first_part);
        Ok(unordered)
    }

    /// Appends the fields of a message in order, out of the parts from `first_part` on.
    fn arrange(&mut self, descriptor: &'static Message, first_part: usize) {
        for field in &descriptor.fields {
            if let (Shape::Inline, Type::Message(inner)) = (field.shape, field.field_type) {
                let start = self.out.len();
                self.arrange(table::message(inner), first_part);
                self.close(field.number, start..start);
            } else if let Some(part) = self.parts[first_part..].iter().find(|part| std::ptr::eq(part.field, field)) {
                self.out.extend_from_within(part.bytes.clone());
            } else if field.is_always_written() {
                self.empty(field.number, field.field_type);
            }
        }
    }

    /// Writes what Go writes for an unset value.
    fn empty(&mut self, number: u64, field_type: Type) {
        match field_type {
            Type::Int | Type::Bool => self.number(number, 0),
            Type::Double => self.double(number, 0.0),
            Type::Quantity => self.bytes(number, &[10, 1, b'0']),
            Type::IntOrString => self.int_or_string(number, Ok(0)),
            Type::Duration => self.bytes(number, &[8, 0]),
            Type::Message(inner) => {
                let start = self.out.len();
                self.arrange(table::message(inner), self.parts.len());
                self.close(number, start..start);
            }
            Type::String | Type::Bytes | Type::Time { .. } | Type::Raw | Type::Strings | Type::Choice(_) => {
                self.bytes(number, &[]);
            }
        }
    }

    fn double(&mut self, number: u64, value: f64) {
        let mut header = FieldHeader::default();
        header.varint(number << 3 | FIXED64);
        self.out.extend_from_slice(header.as_slice());
        self.out.extend_from_slice(&value.to_le_bytes());
    }

    /// Writes a nested message whose fields, from 1, are these numbers.
    fn numbers(&mut self, number: u64, values: &[i64]) {
        let start = self.out.len();
        for (number, value) in (1..).zip(values) {
            self.number(number, *value as u64);
        }
        self.close(number, start..start);
    }

    fn int_or_string(&mut self, number: u64, value: Result<i64, &str>) {
        let start = self.out.len();
        self.number(1, u64::from(value.is_err()));
        self.number(2, value.unwrap_or(0) as u64);
        self.bytes(3, value.err().unwrap_or_default().as_bytes());
        self.close(number, start..start);
    }

    /// Writes a JSON string. Returns `None` if it is invalid for the type.
    fn text(&mut self, number: u64, field_type: Type, text: &str) -> Option<()> {
        match field_type {
            Type::String => self.bytes(number, text.as_bytes()),
            Type::Bytes => self.bytes(number, &skiff_types::base64::decode(text)?),
            Type::Time { .. } if text.is_empty() => self.bytes(number, &[]),
            Type::Time { micro } => {
                let timestamp: Timestamp = text.parse().ok()?;
                // A Time has second precision on the wire, as in JSON.
                let nanos = if micro { timestamp.subsec_nanosecond() / 1000 * 1000 } else { 0 };
                self.numbers(number, &[timestamp.as_second(), nanos.into()]);
            }
            Type::Duration => {
                let nanos = text.parse::<SignedDuration>().ok()?.as_nanos();
                self.numbers(number, &[i64::try_from(nanos).ok()?]);
            }
            Type::Quantity => {
                let start = self.out.len();
                self.bytes(1, text.as_bytes());
                self.close(number, start..start);
            }
            Type::IntOrString => self.int_or_string(number, Err(text)),
            _ => return None,
        }
        Some(())
    }

    /// Writes a JSON integer.
    fn integer(&mut self, number: u64, field_type: Type, value: i64) -> Option<()> {
        match field_type {
            Type::Int => self.number(number, value as u64),
            Type::Double => self.double(number, value as f64),
            Type::IntOrString => self.int_or_string(number, Ok(value)),
            Type::Quantity => return self.text(number, field_type, &value.to_string()),
            _ => return None,
        }
        Some(())
    }
}

/// A field's tag and length.
#[derive(Default)]
pub struct FieldHeader {
    bytes: [u8; 20],
    len: usize,
}

impl FieldHeader {
    pub fn of(number: u64, len: usize) -> FieldHeader {
        let mut header = FieldHeader::default();
        header.varint(number << 3 | LENGTH_DELIMITED);
        header.varint(len as u64);
        header
    }

    fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.bytes[self.len] = value as u8 | 0x80;
            self.len += 1;
            value >>= 7;
        }
        self.bytes[self.len] = value as u8;
        self.len += 1;
    }

    pub fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// A top-level object, written as a field of the current message or as the message itself.
struct ObjectSeed<'w> {
    writer: &'w mut Writer,
    descriptor: &'static Message,
    number: Option<u64>,
}

impl<'de> DeserializeSeed<'de> for ObjectSeed<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for ObjectSeed<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<(), A::Error> {
        let unordered = self.writer.fields(self.descriptor, map)?;
        match self.number {
            Some(number) => self.writer.close(number, unordered),
            None => drop(self.writer.out.drain(unordered)),
        }
        Ok(())
    }
}

/// The name of a field, looked up while it is read; None for one that is not in the table.
struct Name(&'static Message);

impl<'de> DeserializeSeed<'de> for Name {
    type Value = Option<&'static Field>;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<Self::Value, D::Error> {
        json.deserialize_str(self)
    }
}

impl Visitor<'_> for Name {
    type Value = Option<&'static Field>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E>(self, name: &str) -> Result<Self::Value, E> {
        Ok(self.0.named(name))
    }
}

/// The JSON value of a field, or one entry of it.
struct Content<'w> {
    writer: &'w mut Writer,
    number: u64,
    field: &'static Field,
    /// A list or map entry, which is written even if it has no value.
    is_entry: bool,
}

impl Content<'_> {
    fn entry<'w>(writer: &'w mut Writer, number: u64, field: &'static Field) -> Content<'w> {
        Content { writer, number, field, is_entry: true }
    }

    fn shape(&self) -> Shape {
        if self.is_entry { Shape::One } else { self.field.shape }
    }

    fn is_single(&self) -> bool {
        self.shape() == Shape::One
    }

    /// Treats null, or a value of the wrong type, as unset. One bad stored object must not break lists of its kind.
    fn skip_invalid(self) {
        if self.is_entry {
            self.writer.empty(self.number, self.field.field_type);
        }
    }
}

impl<'de> DeserializeSeed<'de> for Content<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        if self.field.field_type != Type::Raw || !self.is_single() {
            return json.deserialize_any(self);
        }

        let raw: &RawValue = serde::Deserialize::deserialize(json)?;
        if raw.get() == "null" {
            return self.visit_unit();
        }

        let start = self.writer.out.len();
        self.writer.bytes(1, raw.get().as_bytes());
        self.writer.close(self.number, start..start);
        Ok(())
    }
}

impl<'de> Visitor<'de> for Content<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} for {}", self.field.field_type, self.field.name)
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.skip_invalid();
        Ok(())
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        match self.field.field_type {
            Type::Bool if self.is_single() => self.writer.number(self.number, value.into()),
            Type::Choice(_) if self.is_single() => self.writer.numbers(self.number, &[value.into()]),
            _ => self.skip_invalid(),
        }
        Ok(())
    }

    fn visit_i64<E>(self, value: i64) -> Result<(), E> {
        let written =
            if self.is_single() { self.writer.integer(self.number, self.field.field_type, value) } else { None };
        written.unwrap_or_else(|| self.skip_invalid());
        Ok(())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        match i64::try_from(value) {
            Ok(value) => self.visit_i64(value),
            Err(_) => {
                self.skip_invalid();
                Ok(())
            }
        }
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        match self.field.field_type {
            Type::Double if self.is_single() => self.writer.double(self.number, value),
            Type::Quantity if self.is_single() => return self.visit_str(&value.to_string()),
            _ if value.fract() == 0.0 && value.abs() < 1e15 => return self.visit_i64(value as i64),
            _ => self.skip_invalid(),
        }
        Ok(())
    }

    fn visit_str<E>(self, text: &str) -> Result<(), E> {
        let written = if self.is_single() { self.writer.text(self.number, self.field.field_type, text) } else { None };
        written.unwrap_or_else(|| self.skip_invalid());
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<(), A::Error> {
        let start = self.writer.out.len();
        let list = match (self.shape(), self.field.field_type) {
            (Shape::List, _) => Some((self.number, self.field)),
            (_, Type::Strings) => Some((1, &ITEMS)),
            (_, Type::Choice(index)) => table::message(index).named("list").map(|list| (list.number, list)),
            _ => None,
        };
        let Some((number, field)) = list else {
            while seq.next_element::<IgnoredAny>()?.is_some() {}
            self.skip_invalid();
            return Ok(());
        };

        while seq.next_element_seed(Content::entry(self.writer, number, field))?.is_some() {}
        if self.is_single() {
            self.writer.close(self.number, start..start);
        }

        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let shape = self.shape();
        let is_entry = self.is_entry;
        let Content { writer, number, field, .. } = self;

        match (shape, field.field_type) {
            (Shape::Map, _) => return entries(writer, number, field, map),
            (Shape::One, Type::Message(index)) => {
                let unordered = writer.fields(table::message(index), map)?;
                writer.close(number, unordered);
            }
            (Shape::One, Type::Choice(index)) => {
                let choice = table::message(index);
                let start = writer.out.len();
                if let Some(allows) = choice.named("allows") {
                    writer.number(allows.number, 1);
                }
                if let Some((schema, Type::Message(index))) =
                    choice.named("schema").map(|schema| (schema, schema.field_type))
                {
                    let unordered = writer.fields(table::message(index), map)?;
                    writer.close(schema.number, unordered);
                }
                writer.close(number, start..start);
            }
            _ => {
                while map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
                Content { writer, number, field, is_entry }.skip_invalid();
            }
        }
        Ok(())
    }
}

/// The items field of a wrapped string list.
static ITEMS: Field =
    Field { number: 1, name: "items", shape: Shape::List, field_type: Type::String, zero: Zero::Absence };

/// The entries of a map, in order of their keys.
fn entries<'de, A: MapAccess<'de>>(
    writer: &mut Writer,
    number: u64,
    field: &'static Field,
    mut map: A,
) -> Result<(), A::Error> {
    let start = writer.out.len();
    let mut written: Vec<(Cow<'de, str>, Range<usize>)> = Vec::new();
    while let Some(key) = map.next_key::<Cow<'de, str>>()? {
        let field_start = writer.out.len();
        writer.bytes(1, key.as_bytes());
        map.next_value_seed(Content::entry(writer, 2, field))?;
        writer.close(number, field_start..field_start);
        written.push((key, field_start..writer.out.len()));
    }

    if !written.is_sorted_by(|left, right| left.0 <= right.0) {
        written.sort_by(|left, right| left.0.cmp(&right.0));
        let end = writer.out.len();
        for (_, bytes) in written {
            writer.out.extend_from_within(bytes);
        }
        writer.out.drain(start..end);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
