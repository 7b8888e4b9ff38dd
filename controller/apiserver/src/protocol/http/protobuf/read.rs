//! Decodes protobuf request bodies into JSON. Typed clients (kubectl create, drain, auth can-i) send them.
//!
//! Go writes non-pointer fields even when they are zero, whereas JSON omits them. Zero therefore counts as absent
//! unless the table specifies otherwise.

use super::MAGIC;
use super::table::{self, Field, Message, Shape, Type, Zero};
use crate::protocol::memory_budget;
use base64::Engine as _;
use jiff::Timestamp;
use skiff_json::{Map, Value, json};
use std::cell::Cell;

/// Maximum message nesting depth.
const DEPTH_MAX: usize = 64;
/// The number of list entries allowed regardless of body size.
const ENTRIES_MIN: usize = 1024;

#[derive(Debug, thiserror::Error, PartialEq)]
pub enum DecodeError {
    #[error("the body does not begin with the prefix of Kubernetes protobuf (6b 38 73 00)")]
    Magic,
    #[error("the body ends in the middle of a field")]
    Truncated,
    #[error("field {0} has an unsupported wire type")]
    WireType(u64),
    #[error("field {0} is not {1}")]
    Mismatch(String, &'static str),
    #[error("{0} is not valid JSON")]
    Raw(String),
    #[error("messages are nested more than {DEPTH_MAX} levels deep")]
    Depth,
    #[error("too many list entries for a body of this size; send it as application/json")]
    Entries,
    #[error("{0} is not supported in protobuf; send it as application/json")]
    Unknown(String),
}

/// The remaining decoding budget.
#[derive(Clone, Copy)]
struct DecodeBudget<'a> {
    /// The nesting depth of this message.
    depth: usize,
    /// The remaining list entries. An entry can take one byte on the wire but far more once decoded, so this keeps a
    /// request within its memory reservation.
    entries: &'a Cell<usize>,
}

impl DecodeBudget<'_> {
    fn deeper(self) -> Result<Self, DecodeError> {
        let depth = self.depth + 1;
        if depth > DEPTH_MAX { Err(DecodeError::Depth) } else { Ok(DecodeBudget { depth, ..self }) }
    }

    fn entry(self) -> Result<(), DecodeError> {
        self.entries.set(self.entries.get().checked_sub(1).ok_or(DecodeError::Entries)?);
        Ok(())
    }
}

/// Decodes a body. The envelope holds the kind, the version and the object.
pub fn decode(body: &[u8]) -> Result<Value, DecodeError> {
    let envelope = body.strip_prefix(MAGIC).ok_or(DecodeError::Magic)?;
    let mut api_version = String::new();
    let mut kind = String::new();
    let mut raw = &[][..];
    for item in Wire(envelope) {
        match item? {
            (1, Scalar::Bytes(type_meta)) => {
                for item in Wire(type_meta) {
                    match item? {
                        (1, Scalar::Bytes(text)) => api_version = String::from_utf8_lossy(text).into_owned(),
                        (2, Scalar::Bytes(text)) => kind = String::from_utf8_lossy(text).into_owned(),
                        _ => {}
                    }
                }
            }
            (2, Scalar::Bytes(bytes)) => raw = bytes,
            _ => {}
        }
    }

    // Options of requests are written in the version of the group that they are for.
    let descriptor = table::of_kind(&api_version, &kind).or_else(|| table::common(&kind));
    let Some(descriptor) = descriptor else { return Err(DecodeError::Unknown(format!("{kind} ({api_version})"))) };

    let mut object = Map::new();
    object.insert("kind".into(), json!(kind));
    object.insert("apiVersion".into(), json!(api_version));
    let entries = Cell::new(ENTRIES_MIN + raw.len() * memory_budget::PARSED_SIZE_FACTOR / size_of::<Value>());
    message(descriptor, raw, &mut object, DecodeBudget { depth: 0, entries: &entries })?;
    Ok(Value::Object(object))
}

fn message(descriptor: &Message, bytes: &[u8], out: &mut Map, budget: DecodeBudget<'_>) -> Result<(), DecodeError> {
    for item in Wire(bytes) {
        let (number, scalar) = item?;
        // Fields that are newer than the table are dropped, like unknown fields.
        let Some(field) = descriptor.numbered(number) else { continue };

        match field.shape {
            Shape::Inline => match (field.field_type, scalar) {
                (Type::Message(inner), Scalar::Bytes(bytes)) => {
                    message(table::message(inner), bytes, out, budget.deeper()?)?
                }
                _ => return Err(DecodeError::Mismatch(field.name.into(), "a message")),
            },
            Shape::One => {
                let value = decode_value(field, scalar, budget)?;
                if field.zero != Zero::Absence || !is_zero(&value, field.field_type) {
                    out.insert(field.name.into(), value);
                }
            }
            Shape::List => {
                let list = out.entry(field.name).or_insert_with(|| json!([]));
                let Value::Array(list) = list else { continue };
                match (field.field_type, scalar) {
                    // Numbers may also come packed into one field.
                    (Type::Int | Type::Bool, Scalar::Bytes(mut packed)) => {
                        while !packed.is_empty() {
                            let number = varint(&mut packed)?;
                            budget.entry()?;
                            list.push(decode_value(field, Scalar::Number(number), budget)?);
                        }
                    }
                    (_, scalar) => {
                        budget.entry()?;
                        list.push(decode_value(field, scalar, budget)?);
                    }
                }
            }
            Shape::Map => {
                let Scalar::Bytes(entry) = scalar else {
                    return Err(DecodeError::Mismatch(field.name.into(), "a map"));
                };
                let (key, value) = map_entry(field, entry, budget)?;
                if let Value::Object(map) = out.entry(field.name).or_insert_with(|| json!({})) {
                    map.insert(key, value);
                }
            }
        }
    }
    Ok(())
}

fn map_entry(field: &Field, entry: &[u8], budget: DecodeBudget<'_>) -> Result<(String, Value), DecodeError> {
    let mut key = String::new();
    let mut value = None;
    for item in Wire(entry) {
        match item? {
            (1, Scalar::Bytes(text)) => key = String::from_utf8_lossy(text).into_owned(),
            (2, scalar) => value = Some(decode_value(field, scalar, budget)?),
            _ => {}
        }
    }

    let value = match value {
        Some(value) => value,
        // An absent value is the zero of its type.
        None if matches!(field.field_type, Type::Int | Type::Bool | Type::Double) => {
            decode_value(field, Scalar::Number(0), budget)?
        }
        None => decode_value(field, Scalar::Bytes(&[]), budget)?,
    };

    Ok((key, value))
}

/// Whether Go would omit the value from JSON. Messages and times that are present are kept.
fn is_zero(value: &Value, field_type: Type) -> bool {
    match value {
        Value::String(text) => text.is_empty() && !matches!(field_type, Type::Time { .. }),
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::Bool(is_true) => !is_true,
        _ => false,
    }
}

fn decode_value(field: &Field, scalar: Scalar<'_>, budget: DecodeBudget<'_>) -> Result<Value, DecodeError> {
    let mismatch = |expected| DecodeError::Mismatch(field.name.into(), expected);
    Ok(match (field.field_type, scalar) {
        (Type::String, Scalar::Bytes(bytes)) => json!(String::from_utf8_lossy(bytes)),
        (Type::Bytes, Scalar::Bytes(bytes)) => json!(base64::engine::general_purpose::STANDARD.encode(bytes)),
        (Type::Int, Scalar::Number(number)) => json!(number as i64),
        (Type::Bool, Scalar::Number(number)) => json!(number != 0),
        (Type::Double, Scalar::Number(number)) => json!(f64::from_bits(number)),
        (Type::Time { micro }, Scalar::Bytes(bytes)) => time(bytes, micro)?,
        (Type::Duration, Scalar::Bytes(bytes)) => duration(bytes)?,
        (Type::Quantity, Scalar::Bytes(bytes)) => match first_text(bytes)? {
            text if text.is_empty() => json!("0"),
            text => json!(text),
        },
        (Type::IntOrString, Scalar::Bytes(bytes)) => int_or_string(bytes)?,
        (Type::Raw, Scalar::Bytes(bytes)) => {
            let text = first_bytes(bytes)?;
            if text.is_empty() {
                Value::Null
            } else {
                skiff_json::from_slice(text).map_err(|_| DecodeError::Raw(field.name.into()))?
            }
        }
        (Type::Strings, Scalar::Bytes(bytes)) => {
            let texts = Wire(bytes).filter_map(|item| match item {
                Ok((1, Scalar::Bytes(text))) => Some(budget.entry().map(|()| json!(String::from_utf8_lossy(text)))),
                Ok(_) => None,
                Err(problem) => Some(Err(problem)),
            });
            Value::Array(texts.collect::<Result<_, _>>()?)
        }
        (Type::Message(index), Scalar::Bytes(bytes)) => {
            let mut inner = Map::new();
            message(table::message(index), bytes, &mut inner, budget.deeper()?)?;
            Value::Object(inner)
        }
        (Type::Choice(index), Scalar::Bytes(bytes)) => {
            let mut inner = Map::new();
            message(table::message(index), bytes, &mut inner, budget.deeper()?)?;
            let chosen = ["schema", "list", "allows"].iter().find_map(|name| inner.shift_remove(*name));
            chosen.unwrap_or(Value::Bool(false))
        }
        (Type::Int | Type::Bool | Type::Double, Scalar::Bytes(_)) => return Err(mismatch("a number")),
        (_, Scalar::Number(_)) => return Err(mismatch("text or a message")),
    })
}

fn first_bytes(bytes: &[u8]) -> Result<&[u8], DecodeError> {
    for item in Wire(bytes) {
        if let (1, Scalar::Bytes(value)) = item? {
            return Ok(value);
        }
    }
    Ok(&[])
}

fn first_text(bytes: &[u8]) -> Result<String, DecodeError> {
    Ok(String::from_utf8_lossy(first_bytes(bytes)?).into_owned())
}

/// Decodes seconds and nanoseconds. An empty message is null.
fn time(bytes: &[u8], micro: bool) -> Result<Value, DecodeError> {
    if bytes.is_empty() {
        return Ok(Value::Null);
    }

    let mut seconds = 0;
    let mut nanos = 0;
    for item in Wire(bytes) {
        match item? {
            (1, Scalar::Number(number)) => seconds = number as i64,
            (2, Scalar::Number(number)) => nanos = number as i32,
            _ => {}
        }
    }

    let Ok(timestamp) = Timestamp::new(seconds, nanos) else { return Ok(Value::Null) };
    let format = if micro { "%Y-%m-%dT%H:%M:%S%.6fZ" } else { "%Y-%m-%dT%H:%M:%SZ" };
    Ok(json!(timestamp.strftime(format).to_string()))
}

/// Nanoseconds, as Go writes them: `30s`.
fn duration(bytes: &[u8]) -> Result<Value, DecodeError> {
    let mut nanos = 0;
    for item in Wire(bytes) {
        if let (1, Scalar::Number(number)) = item? {
            nanos = number as i64;
        }
    }
    Ok(json!(format!("{}s", nanos as f64 / 1e9)))
}

fn int_or_string(bytes: &[u8]) -> Result<Value, DecodeError> {
    let mut is_text = false;
    let mut number = 0;
    let mut text = String::new();
    for item in Wire(bytes) {
        match item? {
            (1, Scalar::Number(kind)) => is_text = kind == 1,
            (2, Scalar::Number(value)) => number = value as i64,
            (3, Scalar::Bytes(value)) => text = String::from_utf8_lossy(value).into_owned(),
            _ => {}
        }
    }

    Ok(if is_text { json!(text) } else { json!(number) })
}

/// One value on the wire, before its type is known.
#[derive(Clone, Copy)]
enum Scalar<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// The fields of a message: number and value.
struct Wire<'a>(&'a [u8]);

impl<'a> Iterator for Wire<'a> {
    type Item = Result<(u64, Scalar<'a>), DecodeError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let item = self.field();
        if item.is_err() {
            self.0 = &[];
        }
        Some(item)
    }
}

impl<'a> Wire<'a> {
    fn field(&mut self) -> Result<(u64, Scalar<'a>), DecodeError> {
        let key = varint(&mut self.0)?;
        let number = key >> 3;

        let value = match key & 7 {
            0 => Scalar::Number(varint(&mut self.0)?),
            1 => Scalar::Number(u64::from_le_bytes(self.fixed()?)),
            5 => Scalar::Number(u32::from_le_bytes(self.fixed()?).into()),
            2 => {
                let len = usize::try_from(varint(&mut self.0)?).map_err(|_| DecodeError::Truncated)?;
                let (bytes, rest) = self.0.split_at_checked(len).ok_or(DecodeError::Truncated)?;
                self.0 = rest;
                Scalar::Bytes(bytes)
            }
            _ => return Err(DecodeError::WireType(number)),
        };

        Ok((number, value))
    }

    fn fixed<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (bytes, rest) = self.0.split_first_chunk::<N>().ok_or(DecodeError::Truncated)?;
        self.0 = rest;
        Ok(*bytes)
    }
}

fn varint(bytes: &mut &[u8]) -> Result<u64, DecodeError> {
    let mut value = 0u64;
    for shift in (0..70).step_by(7) {
        let (byte, rest) = bytes.split_first().ok_or(DecodeError::Truncated)?;
        *bytes = rest;
        value |= u64::from(byte & 0x7f).checked_shl(shift).unwrap_or(0);
        if byte & 0x80 == 0 {
            return Ok(value);
        }
    }
    Err(DecodeError::Truncated)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A field with bytes, or with a number.
    fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
        [&[number << 3 | 2, bytes.len() as u8], bytes].concat()
    }

    fn body(version: &str, kind: &str, object: &[u8]) -> Vec<u8> {
        let types = [field(1, version.as_bytes()), field(2, kind.as_bytes())].concat();
        [MAGIC, &field(1, &types), &field(2, object)].concat()
    }

    #[test]
    fn bodies_become_json() {
        let check = |body: Vec<u8>, expected: Value| assert_eq!(decode(&body), Ok(expected));
        let metadata = field(1, &[field(1, b"web"), field(2, b""), field(8, b"")].concat());
        let replicas = field(2, &[0x08, 0x00, 0x28, 0x00]);

        check(
            body("apps/v1", "Deployment", &[metadata.clone(), replicas].concat()),
            json!({
                "kind": "Deployment", "apiVersion": "apps/v1",
                "metadata": {"name": "web", "creationTimestamp": null}, "spec": {"replicas": 0},
            }),
        );

        let label = field(11, &[field(1, b"app"), field(2, b"web")].concat());
        let port = field(1, &[&field(2, b"TCP")[..], &[0x18, 80], &field(4, &[0x08, 1, 0x1a, 1, b'x'])].concat());
        check(
            body("v1", "Service", &[field(1, &label), field(2, &port)].concat()),
            json!({
                "kind": "Service", "apiVersion": "v1", "metadata": {"labels": {"app": "web"}},
                "spec": {"ports": [{"protocol": "TCP", "port": 80, "targetPort": "x"}]},
            }),
        );

        // A volume's source is inlined.
        let volume = field(2, &field(1, &[field(1, b"v"), field(2, &field(2, b""))].concat()));
        check(
            body("v1", "Pod", &volume),
            json!({"kind": "Pod", "apiVersion": "v1", "spec": {"volumes": [{"name": "v", "emptyDir": {}}]}}),
        );
        check(
            body("policy/v1", "DeleteOptions", &[0x08, 0]),
            json!({"kind": "DeleteOptions", "apiVersion": "policy/v1", "gracePeriodSeconds": 0}),
        );
    }

    /// A number takes one byte on the wire, but a full `Value` once decoded.
    #[test]
    fn list_entries_stay_within_memory_reservation() {
        let long_field = |number: u8, bytes: &[u8]| {
            let len = [bytes.len() as u8 | 0x80, (bytes.len() >> 7) as u8 | 0x80, (bytes.len() >> 14) as u8];
            [&[number << 3 | 2], &len[..], bytes].concat()
        };

        let check = |groups: usize, expected: Result<usize, DecodeError>| {
            let context = long_field(14, &long_field(4, &vec![1; groups]));
            let types = [field(1, b"v1"), field(2, b"Pod")].concat();
            let found = decode(&[MAGIC, &field(1, &types), &long_field(2, &long_field(2, &context))].concat());
            let group_count =
                |pod: Value| pod["spec"]["securityContext"]["supplementalGroups"].as_array().map_or(0, Vec::len);
            assert_eq!(found.map(group_count), expected, "{groups}");
        };

        check(1000, Ok(1000));
        check(60_000, Err(DecodeError::Entries));
    }

    #[test]
    fn rejects_malformed_bodies() {
        let check = |body: &[u8], expected: DecodeError| assert_eq!(decode(body), Err(expected));
        check(b"{}", DecodeError::Magic);
        check(&body("v1", "Pod", &[0x0a, 9]), DecodeError::Truncated);
        check(&body("v1", "Pod", &[0x08, 9]), DecodeError::Mismatch("metadata".into(), "text or a message"));
        check(&body("v1", "Pod", &[0x0b]), DecodeError::WireType(1));
        check(&body("example.com/v1", "Boat", b""), DecodeError::Unknown("Boat (example.com/v1)".into()));
    }
}
