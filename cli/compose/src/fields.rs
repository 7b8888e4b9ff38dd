//! Takes typed values out of a mapping of the Compose file. Errors name the key's path.

use anyhow::{Context as _, bail};
use skiff_json::{Map, Value};

/// The keys of a mapping that have not been taken yet.
#[derive(Clone, Debug, Default)]
pub struct Fields {
    pub path: String,
    pub rest: Map,
}

/// The text of a string, number or boolean. Any of them can stand for another, because variables yield strings.
pub fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}

impl Fields {
    pub fn new(path: String, value: Value) -> anyhow::Result<Fields> {
        let mut rest = match value {
            Value::Object(rest) => rest,
            Value::Null => Map::new(),
            _ => bail!("{path} must be a mapping of keys to values"),
        };
        rest.retain(|key, value| !key.starts_with("x-") && !value.is_null());
        Ok(Fields { path, rest })
    }

    /// The path of a key.
    pub fn at(&self, key: &str) -> String {
        if self.path.is_empty() { key.to_owned() } else { format!("{}.{key}", self.path) }
    }

    pub fn take(&mut self, key: &str) -> Option<Value> {
        self.rest.shift_remove(key)
    }

    pub fn mapping(&mut self, key: &str) -> anyhow::Result<Fields> {
        Fields::new(self.at(key), self.take(key).unwrap_or_default())
    }

    /// The entries of a mapping whose keys are the user's names.
    pub fn entries(&mut self, key: &str) -> anyhow::Result<Map> {
        match self.take(key) {
            None => Ok(Map::new()),
            Some(Value::Object(entries)) => Ok(entries),
            Some(_) => bail!("{} must be a mapping of names to values", self.at(key)),
        }
    }

    /// A mapping from names to mappings.
    pub fn named(&mut self, key: &str) -> anyhow::Result<Vec<(String, Fields)>> {
        let path = self.at(key);
        let entry = |(name, value): (String, Value)| Ok((name.clone(), Fields::new(format!("{path}.{name}"), value)?));
        self.entries(key)?.into_iter().map(entry).collect()
    }

    /// A list, or a single value.
    pub fn list(&mut self, key: &str) -> Vec<Value> {
        match self.take(key) {
            Some(Value::Array(items)) => items,
            other => other.into_iter().collect(),
        }
    }

    /// A list of mappings.
    pub fn mappings(&mut self, key: &str) -> anyhow::Result<Vec<Fields>> {
        let path = self.at(key);
        self.list(key).into_iter().enumerate().map(|(at, item)| Fields::new(format!("{path}[{at}]"), item)).collect()
    }

    pub fn texts(&mut self, key: &str) -> anyhow::Result<Vec<String>> {
        let texts: Option<_> = self.list(key).iter().map(scalar).collect();
        texts.with_context(|| format!("{} must be a list of strings; quote those that contain `: `", self.at(key)))
    }

    /// An empty string, as from an unset variable, counts as absent.
    pub fn text(&mut self, key: &str) -> anyhow::Result<Option<String>> {
        let text =
            self.take(key).map(|value| scalar(&value).with_context(|| format!("{} must be a string", self.at(key))));
        Ok(text.transpose()?.filter(|text| !text.is_empty()))
    }

    pub fn required(&mut self, key: &str) -> anyhow::Result<String> {
        self.text(key)?.with_context(|| format!("{} is missing or empty", self.at(key)))
    }

    pub fn parsed<T>(
        &mut self,
        key: &str,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> anyhow::Result<Option<T>> {
        let Some(text) = self.text(key)? else { return Ok(None) };
        parse(&text).map(Some).with_context(|| format!("{}: {text:?} is not {expected}", self.at(key)))
    }

    pub fn flag(&mut self, key: &str) -> anyhow::Result<Option<bool>> {
        self.parsed(key, "true or false", |text| match text.to_lowercase().as_str() {
            "true" | "yes" | "on" | "y" => Some(true),
            "false" | "no" | "off" | "n" => Some(false),
            _ => None,
        })
    }

    pub fn is_set(&mut self, key: &str) -> anyhow::Result<bool> {
        Ok(self.flag(key)? == Some(true))
    }

    pub fn count(&mut self, key: &str) -> anyhow::Result<Option<u32>> {
        self.parsed(key, "a whole number", |text| text.parse().ok())
    }

    /// A duration, rounded up to whole seconds.
    pub fn seconds(&mut self, key: &str) -> anyhow::Result<Option<u64>> {
        let parse = |text: &str| Some(skiff_types::duration::parse_or_seconds(text).ok()?.as_secs_f64().ceil() as u64);
        self.parsed(key, "a duration such as 1m30s", parse)
    }

    /// A size, as a Kubernetes quantity. 0 and -1 mean no limit.
    pub fn bytes(&mut self, key: &str) -> anyhow::Result<Option<String>> {
        let size = self.parsed(key, "a size such as 512m", |text| if text == "-1" { Some(0) } else { size(text) })?;
        Ok(size.filter(|size| *size > 0).map(|size| {
            let unit = [("Gi", 30), ("Mi", 20), ("Ki", 10)].into_iter().find(|(_, shift)| size % (1 << shift) == 0);
            unit.map_or(size.to_string(), |(unit, shift)| format!("{}{unit}", size >> shift))
        }))
    }
}

/// Docker's units are powers of 1024, however they are spelled.
fn size(text: &str) -> Option<u64> {
    let text = text.to_lowercase();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let power = ["", "k", "m", "g", "t"]
        .iter()
        .position(|prefix| *prefix == unit.trim_end_matches('b').trim_end_matches('i'))?;
    let number: f64 = number.trim().parse().ok().filter(|number| *number >= 0.0)?;
    Some((number * 1024f64.powi(power as i32)) as u64)
}
