//! Conversion between JSON and CEL values.

use super::Item;
use cel::common::types::{
    CelBool, CelBytes, CelDouble, CelDuration, CelInt, CelList, CelMap, CelMapKey, CelNull, CelOptional, CelString,
    CelStruct, CelTimestamp, CelUInt,
};
use cel::common::value::Val;
use skiff_json::{Map, Value};
use std::collections::HashMap;

/// The schema information that affects conversion to CEL.
pub(crate) trait ValueSchema {
    /// The string format.
    fn format(&self) -> &str;
    /// Whether numbers are doubles, even if they have no fractional part.
    fn is_double(&self) -> bool;
    /// The schema of a declared property.
    fn member(&self, name: &str) -> Option<&dyn ValueSchema>;
    /// The schema of additional properties.
    fn additional(&self) -> Option<&dyn ValueSchema>;
    fn item(&self) -> Option<&dyn ValueSchema>;
}

/// No schema information.
pub(crate) struct Untyped;

impl ValueSchema for Untyped {
    fn format(&self) -> &str {
        ""
    }
    fn is_double(&self) -> bool {
        false
    }
    fn member(&self, _: &str) -> Option<&dyn ValueSchema> {
        None
    }
    fn additional(&self) -> Option<&dyn ValueSchema> {
        None
    }
    fn item(&self) -> Option<&dyn ValueSchema> {
        None
    }
}

/// Converts JSON to a CEL value. Strings with a known format become timestamps, durations or bytes.
pub(crate) fn from_json(value: &Value, schema: &dyn ValueSchema) -> Box<dyn Val> {
    match value {
        Value::Null => Box::new(CelNull),
        Value::Bool(flag) => Box::new(CelBool::from(*flag)),
        Value::Number(number) => match number.as_i64() {
            Some(integer) if !schema.is_double() => Box::new(CelInt::from(integer)),
            _ => Box::new(CelDouble::from(number.as_f64().unwrap_or(f64::MAX))),
        },
        Value::String(text) => from_string(text, schema.format()),
        Value::Array(items) => {
            let inner = schema.item().unwrap_or(&Untyped);
            Box::new(CelList::from(items.iter().map(|item| from_json(item, inner)).collect::<Vec<_>>()))
        }
        Value::Object(members) => {
            let entry = |(name, value): (&String, &Value)| {
                let inner = schema.member(name).or_else(|| schema.additional()).unwrap_or(&Untyped);
                (CelMapKey::from(name.clone()), from_json(value, inner))
            };
            Box::new(CelMap::from(members.iter().map(entry).collect::<HashMap<_, _>>()))
        }
    }
}

fn from_string(text: &str, format: &str) -> Box<dyn Val> {
    let time = |text: &str| chrono::DateTime::parse_from_rfc3339(text).ok();
    let typed_value: Option<Box<dyn Val>> = match format {
        "date-time" => time(text).map(|time| Box::new(CelTimestamp::from(time)) as _),
        "date" => time(&format!("{text}T00:00:00Z")).map(|time| Box::new(CelTimestamp::from(time)) as _),
        "duration" => duration(text).map(|duration| Box::new(CelDuration::from(duration)) as _),
        "byte" => skiff_types::base64::decode(text).map(|bytes| Box::new(CelBytes::from(bytes)) as _),
        _ => None,
    };
    typed_value.unwrap_or_else(|| Box::new(CelString::from(text.to_string())))
}

/// Converts a CEL value to JSON.
///
/// # Errors
/// Fails if the type has no JSON representation.
pub(crate) fn to_json(value: &dyn Val) -> Result<Value, String> {
    if let Some(text) = value.downcast_ref::<CelString<'_>>() {
        return Ok(text.inner().into());
    }
    if let Some(items) = value.downcast_ref::<CelList<'_>>() {
        return items.inner().iter().map(|item| to_json(&**item)).collect();
    }
    if let Some(members) = value.downcast_ref::<CelMap<'_>>() {
        let entry = |(key, member): (&CelMapKey<'_>, &Item<'_>)| match key {
            CelMapKey::String(key) => Ok((key.inner().to_string(), to_json(&**member)?)),
            other => Err(format!("map key {other:?} is not a string")),
        };
        let mut members = members.inner().iter().map(entry).collect::<Result<Vec<_>, _>>()?;
        members.sort_by(|a, b| a.0.cmp(&b.0));
        return Ok(Value::Object(members.into_iter().collect()));
    }
    if let Some(object) = value.downcast_ref::<CelStruct<'_>>() {
        let fields = object.field_values().into_iter().map(|(name, field)| Ok((name, to_json(&*field)?)));
        return Ok(Value::Object(fields.collect::<Result<Map, String>>()?));
    }
    if let Some(inner) = value.downcast_ref::<CelOptional<'_>>() {
        return inner.option().map_or(Ok(Value::Null), to_json);
    }
    if let Some(bytes) = value.downcast_ref::<CelBytes<'_>>() {
        return Ok(skiff_types::base64::encode(bytes.inner()).into());
    }

    let scalar = value.downcast_ref::<CelBool>().map(|flag| Value::from(*flag.inner()));
    scalar
        .or_else(|| value.downcast_ref::<CelInt>().map(|number| Value::from(*number.inner())))
        .or_else(|| value.downcast_ref::<CelUInt>().map(|number| Value::from(*number.inner())))
        .or_else(|| value.downcast_ref::<CelDouble>().map(|number| Value::from(*number.inner())))
        .or_else(|| value.downcast_ref::<CelNull>().map(|_| Value::Null))
        .or_else(|| {
            value
                .downcast_ref::<CelTimestamp>()
                .map(|time| time.inner().to_rfc3339_opts(chrono::SecondsFormat::AutoSi, true).into())
        })
        .or_else(|| value.downcast_ref::<CelDuration>().map(|duration| seconds(*duration.inner()).into()))
        .ok_or_else(|| format!("a value of type {} cannot be converted to JSON", value.get_type().name()))
}

/// Calls `visit` with the path and type name of every object constructed in an expression. For a correct object the two
/// are equal, such as `Object.spec`.
pub(crate) fn visit_typed_objects(value: &dyn Val, visit: &mut dyn FnMut(&str, &str)) {
    visit_objects_at(value, "Object", visit);
}

fn visit_objects_at(value: &dyn Val, path: &str, visit: &mut dyn FnMut(&str, &str)) {
    if let Some(object) = value.downcast_ref::<CelStruct<'_>>() {
        let is_patch = object.name() == "JSONPatch";
        if !is_patch {
            visit(path, object.name());
        }
        for (name, field) in object.field_values() {
            // A JSONPatch value may be any sub-object, so the path restarts at its type name.
            if is_patch {
                let root = field.downcast_ref::<CelStruct<'_>>().map_or(path, CelStruct::name).to_string();
                visit_objects_at(&*field, &root, visit);
            } else {
                visit_objects_at(&*field, &format!("{path}.{name}"), visit);
            }
        }
    } else if let Some(items) = value.downcast_ref::<CelList<'_>>() {
        for item in items.inner().iter() {
            visit_objects_at(&**item, path, visit);
        }
    } else if let Some(members) = value.downcast_ref::<CelMap<'_>>() {
        for member in members.inner().values() {
            visit_objects_at(&**member, path, visit);
        }
    }
}

/// Formats a duration for JSON: `90s`, `1.5s`.
fn seconds(duration: chrono::Duration) -> String {
    let whole_seconds = duration.num_seconds();
    let nanoseconds = duration.subsec_nanos().abs();
    let fraction =
        if nanoseconds == 0 { String::new() } else { format!(".{nanoseconds:09}").trim_end_matches('0').to_string() };
    format!("{whole_seconds}{fraction}s")
}

/// Parses a Go duration: `1h30m`, `-1.5s`.
fn duration(text: &str) -> Option<chrono::Duration> {
    let (sign, mut rest) = match text.strip_prefix('-') {
        Some(rest) => (-1.0, rest),
        None => (1.0, text.strip_prefix('+').unwrap_or(text)),
    };

    let mut nanoseconds = 0.0;
    while !rest.is_empty() && rest != "0" {
        let end = rest.find(|character: char| !character.is_ascii_digit() && character != '.')?;
        let (number, after) = rest.split_at(end);
        let end = after.find(|character: char| character.is_ascii_digit() || character == '.').unwrap_or(after.len());
        let (unit, after) = after.split_at(end);
        let unit = match unit {
            "ns" => 1.0,
            "us" | "µs" | "μs" => 1e3,
            "ms" => 1e6,
            "s" => 1e9,
            "m" => 60e9,
            "h" => 3600e9,
            _ => return None,
        };
        nanoseconds += number.parse::<f64>().ok()? * unit;
        rest = after;
    }

    #[expect(clippy::cast_possible_truncation, reason = "out-of-range floats saturate")]
    Some(chrono::Duration::nanoseconds((sign * nanoseconds) as i64))
}
