//! Printer columns that `kubectl get` shows for custom resources.

use crate::crd::definition::PrinterColumn;
use crate::table::{Column, human_duration};
use jiff::Timestamp;
use skiff_json::Value;
use skiff_types::jsonpath::JsonPath;
use skiff_types::meta;

/// A column definition and the JSONPath of its value.
pub(super) struct CustomColumn {
    pub head: Column,
    /// `None` if the path does not parse, which leaves the cell empty.
    path: Option<JsonPath>,
}

impl CustomColumn {
    /// The columns of a version. Defaults to `Age` if it declares none.
    pub fn all(declared: Vec<PrinterColumn>) -> Vec<CustomColumn> {
        let age = || PrinterColumn {
            name: "Age".into(),
            type_: "date".into(),
            json_path: ".metadata.creationTimestamp".into(),
            description: "Time since the object was created".into(),
            ..PrinterColumn::default()
        };
        let declared = if declared.is_empty() { vec![age()] } else { declared };
        declared.into_iter().map(CustomColumn::of).collect()
    }

    fn of(column: PrinterColumn) -> CustomColumn {
        let PrinterColumn { name, type_, format, mut description, priority, json_path } = column;
        if description.is_empty() {
            description = format!("Custom resource definition column (in JSONPath format): {json_path}");
        }
        CustomColumn {
            head: Column { name, type_, format, description, priority },
            path: JsonPath::parse(&json_path).ok(),
        }
    }

    /// The cell for an object, or null if the value is missing or has the wrong type.
    pub fn cell(&self, object: &Value, now: Timestamp) -> Value {
        let value = self.path.as_ref().and_then(|path| path.find(object).first().copied());
        let Some(value) = value.filter(|value| !value.is_null()) else { return Value::Null };
        match (self.head.type_.as_str(), value) {
            ("string", Value::String(_)) => value.clone(),
            ("string", other) => other.to_string().into(),
            #[expect(clippy::cast_possible_truncation, reason = "truncates, as upstream does")]
            ("integer", Value::Number(number)) => {
                number.as_i64().or_else(|| number.as_f64().map(|number| number as i64)).into()
            }
            ("number", Value::Number(_)) | ("boolean", Value::Bool(_)) => value.clone(),
            ("date", Value::String(text)) => match meta::parse_time(text) {
                Some(time) => human_duration(now.duration_since(time).as_secs()).into(),
                None => "<invalid>".into(),
            },
            _ => Value::Null,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn cells_match_column_type() {
        let object = json!({"spec": {"t": "x", "n": 5, "f": 1.5, "b": true, "l": ["p"], "o": {"k": 1}, "at": "2026-01-01T00:00:00Z"}});
        let now: Timestamp = "2026-01-01T01:00:00Z".parse().unwrap();
        for (type_, field, expected) in [
            ("string", "t", json!("x")),
            ("string", "n", json!("5")),
            ("string", "l", json!(r#"["p"]"#)),
            ("string", "o", json!(r#"{"k":1}"#)),
            ("string", "none", Value::Null),
            ("integer", "n", json!(5)),
            ("integer", "f", json!(1)),
            ("integer", "t", Value::Null),
            ("number", "f", json!(1.5)),
            ("boolean", "b", json!(true)),
            ("date", "at", json!("60m")),
            ("date", "t", json!("<invalid>")),
        ] {
            let column =
                PrinterColumn { type_: type_.into(), json_path: format!(".spec.{field}"), ..Default::default() };
            assert_eq!(CustomColumn::of(column).cell(&object, now), expected, "{type_} {field}");
        }

        assert_eq!(CustomColumn::all(Vec::new())[0].head.name, "Age");
    }
}
