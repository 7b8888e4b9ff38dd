//! Validation building blocks: field paths, the error list and shared checks.

use crate::field_error::FieldError;
use skiff_json::Value;
use skiff_types::meta;
use skiff_types::quantity::Quantity;
use std::collections::HashSet;
use std::ops::RangeInclusive;

/// The path of a field, for messages: `spec.containers[0].name`.
#[derive(Debug, Clone)]
pub(crate) struct Path(String);

impl Path {
    pub fn new(root: &str) -> Self {
        Path(root.into())
    }
    pub fn child(&self, name: &str) -> Path {
        if self.0.is_empty() { Path(name.into()) } else { Path([&self.0, ".", name].concat()) }
    }
    pub fn index(&self, i: usize) -> Path {
        self.key(&i.to_string())
    }
    pub fn key(&self, key: &str) -> Path {
        Path([&self.0, "[", key, "]"].concat())
    }
}

impl From<Path> for String {
    fn from(path: Path) -> String {
        path.0
    }
}
impl From<&Path> for String {
    fn from(path: &Path) -> String {
        path.0.clone()
    }
}

pub(crate) type Errors = Vec<FieldError>;

/// Reports an item's error with the full list as its value. Only an object's first errors include the list, because one
/// copy per item could exhaust memory.
pub(crate) fn invalid_among(errors: &mut Errors, path: &Path, list: &[Value], detail: impl Into<String>) {
    const DETAILED_ERRORS_MAX: usize = 16;
    errors.push(if errors.len() < DETAILED_ERRORS_MAX {
        FieldError::invalid(path, list, detail)
    } else {
        FieldError::invalid_without_value(path, detail)
    });
}

/// The string at a member, empty when absent.
pub(crate) fn text<'a>(object: &'a Value, key: &str) -> &'a str {
    meta::at(object, &[key]).and_then(Value::as_str).unwrap_or("")
}

/// The set of strings at `key` in a list's items. Lists can be as large as a request, so per-item lookups need a set.
pub(crate) fn texts<'a>(items: &'a [Value], key: &str) -> HashSet<&'a str> {
    items.iter().map(|item| text(item, key)).collect()
}

pub(crate) fn int(object: &Value, key: &str) -> Option<i64> {
    meta::at(object, &[key]).and_then(Value::as_i64)
}

pub(crate) fn flag(object: &Value, key: &str) -> bool {
    meta::at(object, &[key]).and_then(Value::as_bool).unwrap_or(false)
}

pub(crate) fn list<'a>(object: &'a Value, key: &str) -> &'a [Value] {
    meta::list_at(object, &[key])
}

/// The member, if it is present and not null.
pub(crate) fn some<'a>(object: &'a Value, key: &str) -> Option<&'a Value> {
    meta::at(object, &[key]).filter(|value| !value.is_null())
}

/// The member, or null if it is absent, as error messages show an unset pointer.
pub(crate) fn shown(object: &Value, key: &str) -> Value {
    meta::at(object, &[key]).cloned().unwrap_or(Value::Null)
}

/// The value with its map keys sorted, as error messages show maps.
pub(crate) fn sorted(value: &Value) -> Value {
    match value {
        Value::Object(map) => {
            let mut members: Vec<(String, Value)> =
                map.iter().map(|(key, value)| (key.clone(), sorted(value))).collect();
            members.sort_by(|a, b| a.0.cmp(&b.0));
            Value::Object(members.into_iter().collect())
        }
        other => other.clone(),
    }
}

pub(crate) fn invalid_all(errors: &mut Errors, path: &Path, value: impl Into<Value>, problems: Vec<String>) {
    let value = value.into();
    errors.extend(problems.into_iter().map(|problem| FieldError::invalid(path, value.clone(), problem)));
}

pub(crate) const NEGATIVE: &str = "must be greater than or equal to 0";

/// The integer at `key` is not negative.
pub(crate) fn non_negative(errors: &mut Errors, object: &Value, key: &str, path: &Path) {
    if let Some(number) = int(object, key).filter(|number| *number < 0) {
        errors.push(FieldError::invalid(path.child(key), number, NEGATIVE));
    }
}

/// The string at `key` is one of `allowed` (shown in that order).
pub(crate) fn one_of(errors: &mut Errors, object: &Value, key: &str, path: &Path, allowed: &[&str]) {
    let value = text(object, key);
    if !allowed.contains(&value) {
        errors.push(FieldError::not_supported(path.child(key), value, allowed));
    }
}

/// As [`one_of`], for a field that may be unset.
pub(crate) fn one_of_if_set(errors: &mut Errors, object: &Value, key: &str, path: &Path, allowed: &[&str]) {
    if some(object, key).is_some() {
        one_of(errors, object, key, path, allowed);
    }
}

/// As [`one_of`], and required.
pub(crate) fn required_one_of(errors: &mut Errors, object: &Value, key: &str, path: &Path, allowed: &[&str]) {
    if text(object, key).is_empty() {
        errors.push(FieldError::required(path.child(key), ""));
    } else {
        one_of(errors, object, key, path, allowed);
    }
}

/// The string at `key` is not empty.
pub(crate) fn required(errors: &mut Errors, object: &Value, key: &str, path: &Path) -> bool {
    let is_missing = text(object, key).is_empty();
    if is_missing {
        errors.push(FieldError::required(path.child(key), ""));
    }
    !is_missing
}

pub(crate) const IMMUTABLE: &str = "field is immutable";

/// The member must not change.
pub(crate) fn immutable(errors: &mut Errors, new: &Value, old: &Value, key: &str, path: &Path) {
    if some(new, key) != some(old, key) {
        errors.push(FieldError::invalid(path.child(key), shown(new, key), IMMUTABLE));
    }
}

/// A port's number or name.
pub(crate) fn port_number_or_name(errors: &mut Errors, value: Option<&Value>, path: &Path) {
    use skiff_types::meta::names;
    match value {
        Some(Value::String(name)) => invalid_all(errors, path, name.clone(), names::port_name(name)),
        other => {
            let number = other.and_then(Value::as_i64).unwrap_or(0);
            invalid_all(errors, path, number, names::port_number(number));
        }
    }
}

/// A relative path with no `..` segments.
pub(crate) fn local_descending_path(errors: &mut Errors, target: &str, path: &Path) {
    if target.starts_with('/') {
        errors.push(FieldError::invalid(path, target, "must be a relative path"));
    }
    no_backsteps(errors, target, path);
}

pub(crate) fn no_backsteps(errors: &mut Errors, target: &str, path: &Path) {
    if target.split('/').any(|part| part == "..") {
        errors.push(FieldError::invalid(path, target, "must not contain '..'"));
    }
}

/// Like [`local_descending_path`], and also rejects names reserved by the kubelet.
pub(crate) fn local_non_reserved_path(errors: &mut Errors, target: &str, path: &Path) {
    local_descending_path(errors, target, path);
    if target.starts_with("..") && !target.starts_with("../") {
        errors.push(FieldError::invalid(path, target, "cannot have a leading '..'"));
    }
}

/// An integer or a percentage, not negative.
pub(crate) fn int_or_percent(errors: &mut Errors, value: &Value, path: &Path) {
    match value {
        Value::String(text) => {
            let is_number = |digits: &str| !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
            if !text.strip_suffix('%').is_some_and(is_number) {
                errors.push(FieldError::invalid(path, text.clone(), "must be an integer or percentage (e.g '5%')"));
            }
        }
        other => {
            if let Some(number) = other.as_i64().filter(|number| *number < 0) {
                errors.push(FieldError::invalid(path, number, NEGATIVE));
            }
        }
    }
}

/// The numeric value. For a percentage, the number before `%`.
pub(crate) fn int_or_percent_value(value: &Value) -> i64 {
    match value {
        Value::String(text) => match text.strip_suffix('%') {
            Some(percent) => percent.parse::<u32>().map_or(0, i64::from),
            None => text.parse().unwrap_or(0),
        },
        other => other.as_i64().unwrap_or(0),
    }
}

pub(crate) fn not_more_than_100_percent(errors: &mut Errors, value: &Value, path: &Path) {
    if value.as_str().is_some_and(|text| text.ends_with('%')) && int_or_percent_value(value) > 100 {
        errors.push(FieldError::invalid(path, value.clone(), "must be at most 100%"));
    }
}

/// A string validator that returns error messages, such as those in [`skiff_types::meta::names`].
pub(crate) type Format = fn(&str) -> Vec<String>;

/// The string at `key` has the format; an absent one counts as empty.
pub(crate) fn formatted(errors: &mut Errors, object: &Value, key: &str, path: &Path, format: Format) {
    let value = text(object, key);
    let problems = format(value);
    if !problems.is_empty() {
        invalid_all(errors, &path.child(key), value, problems);
    }
}

/// As [`formatted`], for a field that may be unset.
pub(crate) fn formatted_if_set(errors: &mut Errors, object: &Value, key: &str, path: &Path, format: Format) {
    if some(object, key).is_some() {
        formatted(errors, object, key, path, format);
    }
}

/// As [`formatted`], for a field that may be empty.
pub(crate) fn formatted_or_empty(errors: &mut Errors, object: &Value, key: &str, path: &Path, format: Format) {
    if !text(object, key).is_empty() {
        formatted(errors, object, key, path, format);
    }
}

/// As [`formatted`], and required.
pub(crate) fn required_formatted(errors: &mut Errors, object: &Value, key: &str, path: &Path, format: Format) {
    if required(errors, object, key, path) {
        formatted(errors, object, key, path, format);
    }
}

/// The integer at `key`, if set, is within the range.
pub(crate) fn in_range(errors: &mut Errors, object: &Value, key: &str, path: &Path, range: RangeInclusive<i64>) {
    if let Some(number) = int(object, key).filter(|number| !range.contains(number)) {
        let detail = format!("must be between {} and {}, inclusive", range.start(), range.end());
        errors.push(FieldError::invalid(path.child(key), number, detail));
    }
}

/// The list or map at `key` has at most `max` entries.
pub(crate) fn at_most(errors: &mut Errors, object: &Value, key: &str, path: &Path, max: usize) {
    let count = list(object, key).len() + entries(object, key).count();
    if count > max {
        errors.push(FieldError::too_many(path.child(key), count, max));
    }
}

/// The string at `key` has at most `max` bytes.
pub(crate) fn max_bytes(errors: &mut Errors, object: &Value, key: &str, path: &Path, max: usize) {
    if text(object, key).len() > max {
        errors.push(FieldError::too_long(path.child(key), max));
    }
}

/// The member, or null when it is absent.
pub(crate) fn field<'a>(object: &'a Value, key: &str) -> &'a Value {
    meta::at(object, &[key]).unwrap_or(&Value::Null)
}

/// The items of the list at `key`, each with its path.
pub(crate) fn indexed<'a>(
    object: &'a Value,
    key: &'a str,
    path: &Path,
) -> impl Iterator<Item = (&'a Value, Path)> + use<'a> {
    let items = list(object, key);
    let path = if items.is_empty() { Path::new("") } else { path.child(key) };
    items.iter().enumerate().map(move |(i, item)| (item, path.index(i)))
}

/// The strings of the list at `key`.
pub(crate) fn strings<'a>(object: &'a Value, key: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    list(object, key).iter().map(|item| item.as_str().unwrap_or_default())
}

/// The entries of the map at `key`.
pub(crate) fn entries<'a>(object: &'a Value, key: &str) -> impl Iterator<Item = (&'a str, &'a Value)> + use<'a> {
    meta::map_at(object, &[key]).into_iter().flatten().map(|(key, value)| (key.as_str(), value))
}

pub(crate) fn quantity(object: &Value, key: &str) -> Option<Quantity> {
    some(object, key).and_then(Quantity::from_value)
}
