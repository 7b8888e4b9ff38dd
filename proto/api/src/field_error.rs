//! Field validation errors, equivalent to upstream's `field.Error`.

use skiff_json::{Map, Value, json};
use skiff_objects::quote::go_quote;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldErrorKind {
    Invalid,
    Required,
    NotSupported,
    Forbidden,
    Duplicate,
    TooLong,
    TooMany,
    NotFound,
    TypeInvalid,
    Internal,
}

impl FieldErrorKind {
    /// The message prefix.
    fn text(self) -> &'static str {
        match self {
            Self::Invalid | Self::TypeInvalid => "Invalid value",
            Self::Required => "Required value",
            Self::NotSupported => "Unsupported value",
            Self::Forbidden => "Forbidden",
            Self::Duplicate => "Duplicate value",
            Self::TooLong => "Too long",
            Self::TooMany => "Too many",
            Self::NotFound => "Not found",
            Self::Internal => "Internal error",
        }
    }

    /// The `reason` of a cause.
    fn reason(self) -> &'static str {
        match self {
            Self::Invalid => "FieldValueInvalid",
            Self::Required => "FieldValueRequired",
            Self::NotSupported => "FieldValueNotSupported",
            Self::Forbidden => "FieldValueForbidden",
            Self::Duplicate => "FieldValueDuplicate",
            Self::TooLong => "FieldValueTooLong",
            Self::TooMany => "FieldValueTooMany",
            Self::NotFound => "FieldValueNotFound",
            Self::TypeInvalid => "FieldValueTypeInvalid",
            Self::Internal => "InternalError",
        }
    }
}

/// A validation error for one field.
#[derive(Debug, Clone, PartialEq)]
pub struct FieldError {
    pub kind: FieldErrorKind,
    /// `spec.containers[0].name`
    pub field: String,
    /// The offending value. Only some error kinds print it.
    pub value: Value,
    pub detail: String,
    /// The value is not shown in messages.
    is_hidden: bool,
}

impl FieldError {
    fn new(kind: FieldErrorKind, field: impl Into<String>, value: Value, detail: impl Into<String>) -> Self {
        FieldError { kind, field: field.into(), value, detail: detail.into(), is_hidden: false }
    }
    pub fn invalid(field: impl Into<String>, value: impl Into<Value>, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorKind::Invalid, field, value.into(), detail)
    }
    pub fn type_invalid(field: impl Into<String>, value: impl Into<Value>, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorKind::TypeInvalid, field, value.into(), detail)
    }
    pub fn required(field: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorKind::Required, field, Value::Null, detail)
    }
    pub fn forbidden(field: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorKind::Forbidden, field, Value::Null, detail)
    }
    pub fn duplicate(field: impl Into<String>, value: impl Into<Value>) -> Self {
        Self::new(FieldErrorKind::Duplicate, field, value.into(), "")
    }
    pub fn not_found(field: impl Into<String>, value: impl Into<Value>) -> Self {
        Self::new(FieldErrorKind::NotFound, field, value.into(), "")
    }
    pub fn internal(field: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorKind::Internal, field, Value::Null, detail)
    }
    /// A CEL rule violation. Scalar values are shown, but objects and lists are not.
    pub(crate) fn from_rule(kind: FieldErrorKind, field: String, value: &Value, detail: String) -> Self {
        let is_hidden = value.is_object() || value.is_array();
        FieldError { is_hidden, ..Self::new(kind, field, value.clone(), detail) }
    }
    /// An invalid value that is too large, or not useful, to show.
    pub fn invalid_without_value(field: impl Into<String>, detail: impl Into<String>) -> Self {
        FieldError { is_hidden: true, ..Self::new(FieldErrorKind::Invalid, field, Value::Null, detail) }
    }
    /// `supported` is shown in the order given; upstream sorts the sets it takes them from.
    pub fn not_supported(field: impl Into<String>, value: impl Into<Value>, supported: &[&str]) -> Self {
        let list: Vec<String> = supported.iter().map(|value| format!("\"{value}\"")).collect();
        let detail = if list.is_empty() { String::new() } else { format!("supported values: {}", list.join(", ")) };
        Self::new(FieldErrorKind::NotSupported, field, value.into(), detail)
    }
    /// The same error for another field.
    pub(crate) fn at(self, field: String) -> Self {
        FieldError { field, ..self }
    }
    /// `max` in bytes.
    pub fn too_long(field: impl Into<String>, max: usize) -> Self {
        Self::new(FieldErrorKind::TooLong, field, Value::Null, format!("may not be more than {max} bytes"))
    }
    pub fn too_many(field: impl Into<String>, actual: usize, max: usize) -> Self {
        let detail =
            if max == 1 { "must have at most 1 item".to_string() } else { format!("must have at most {max} items") };
        Self::new(FieldErrorKind::TooMany, field, json!(actual), detail)
    }

    /// The message without the field.
    pub fn body(&self) -> String {
        let prefix = self.kind.text();
        let shows_value = !self.is_hidden
            && !matches!(
                self.kind,
                FieldErrorKind::Required
                    | FieldErrorKind::Forbidden
                    | FieldErrorKind::TooLong
                    | FieldErrorKind::Internal
            );

        let mut text = prefix.to_string();
        if shows_value {
            text.push_str(": ");
            text.push_str(&format_value(&self.value));
        }
        if !self.detail.is_empty() {
            text.push_str(": ");
            text.push_str(&self.detail);
        }
        text
    }

    /// The entry of `details.causes`.
    pub fn cause(&self) -> Value {
        let mut cause = Map::new();
        cause.insert("reason".into(), self.kind.reason().into());
        cause.insert("message".into(), self.body().into());
        cause.insert("field".into(), self.field.clone().into());
        Value::Object(cause)
    }
}

/// Formats a value for a message: strings with Go quoting, objects and lists as JSON.
fn format_value(value: &Value) -> String {
    match value {
        Value::String(text) => go_quote(text),
        Value::Null => "null".into(),
        other => other.to_string(),
    }
}

impl std::fmt::Display for FieldError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.field, self.body())
    }
}

impl std::error::Error for FieldError {}
