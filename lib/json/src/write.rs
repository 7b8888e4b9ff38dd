//! Writes compact JSON, copying the text of objects that are unchanged since they were read.

use crate::scan::plain_len;
use crate::tree::{Map, Value};
use std::fmt;

impl Value {
    /// Appends the value as compact JSON.
    pub fn write_to(&self, out: &mut Vec<u8>) {
        match self {
            Value::String(text) => write_string(out, text),
            Value::Array(items) => {
                out.push(b'[');
                for (index, item) in items.iter().enumerate() {
                    out.extend((index > 0).then_some(b','));
                    item.write_to(out);
                }
                out.push(b']');
            }
            Value::Object(map) => map.write_to(out),
            scalar => write_with_serde(out, scalar),
        }
    }
}

impl Map {
    fn write_to(&self, out: &mut Vec<u8>) {
        if let Some(text) = self.source() {
            return out.extend_from_slice(text.as_bytes());
        }

        out.push(b'{');
        for (index, (key, value)) in self.iter().enumerate() {
            out.extend((index > 0).then_some(b','));
            write_string(out, key);
            out.push(b':');
            value.write_to(out);
        }
        out.push(b'}');
    }
}

/// Appends text as a JSON string.
pub fn write_string(out: &mut Vec<u8>, text: &str) {
    if plain_len(text.as_bytes()) < text.len() {
        return write_with_serde(out, text);
    }
    out.reserve(text.len() + 2);
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

fn write_with_serde(out: &mut Vec<u8>, scalar: &(impl serde::Serialize + ?Sized)) {
    serde_json::to_writer(out, scalar).expect("writing a scalar to memory cannot fail");
}

/// Compact JSON, or indented with `{:#}`.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = Vec::with_capacity(128);
        if f.alternate() {
            serde_json::to_writer_pretty(&mut out, self).map_err(|_| fmt::Error)?;
        } else {
            self.write_to(&mut out);
        }
        f.write_str(std::str::from_utf8(&out).map_err(|_| fmt::Error)?)
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Debug for Map {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}
