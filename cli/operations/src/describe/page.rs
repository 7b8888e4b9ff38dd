//! Text layout for `skiff describe`: name-value columns, nested sections and small tables.

use skiff_base::escape::Escape as _;
use skiff_client::kinds::Event;
use skiff_console::table::Table;
use skiff_json::Value;
use std::fmt::Write as _;

/// Width of the name column.
const NAMES_WIDTH: usize = 18;

/// A text builder.
#[derive(Default)]
pub struct Page {
    text: String,
}

/// Formats a scalar, or `<none>` for null and the empty string.
pub fn format_value(value: &Value) -> String {
    match value {
        Value::String(text) if text.is_empty() => "<none>".into(),
        Value::String(text) => text.clone(),
        Value::Null => "<none>".into(),
        other => other.to_string(),
    }
}

/// Keeps all lines of a value in its column, so that none looks like a field.
fn indent(value: &str) -> String {
    value.trim_end().replace('\n', &format!("\n{:NAMES_WIDTH$}   ", ""))
}

/// Converts `hostPath` to `Host Path`. Other keys, such as `ca.crt`, are unchanged.
fn title(field: &str) -> String {
    if !field.chars().all(|character| character.is_ascii_alphanumeric()) {
        return field.to_owned();
    }

    let mut out = String::new();
    for (index, character) in field.char_indices() {
        if index == 0 {
            out.extend(character.to_uppercase());
        } else {
            if character.is_uppercase() && out.chars().last().is_some_and(char::is_lowercase) {
                out.push(' ');
            }
            out.push(character);
        }
    }
    out
}

impl Page {
    pub fn text(self) -> String {
        self.text
    }

    /// Writes a name and its value, indented by `depth` levels.
    pub fn line(&mut self, depth: usize, name: &str, value: &str) {
        let label = format!("{}{}:", "  ".repeat(depth), name.one_line());
        let _ = writeln!(self.text, "{label:<NAMES_WIDTH$} {}", indent(value));
    }

    /// Writes a section heading.
    pub fn section(&mut self, depth: usize, name: &str) {
        let _ = writeln!(self.text, "{}{}:", "  ".repeat(depth), name.one_line());
    }

    /// Writes a map as `a=b` lines.
    pub fn pairs(&mut self, depth: usize, name: &str, map: &Value) {
        let pairs: Vec<String> = map
            .as_object()
            .into_iter()
            .flatten()
            .map(|(key, value)| format!("{key}={}", format_value(value)))
            .collect();

        let mut pairs = pairs.iter();
        self.line(depth, name, pairs.next().map_or("<none>", String::as_str));
        for pair in pairs {
            let _ = writeln!(self.text, "{:NAMES_WIDTH$} {}", "", indent(pair));
        }
    }

    /// Writes a table, indented by two spaces.
    pub fn table(&mut self, header: &[&str], rows: &[Vec<String>]) {
        let underline = header.iter().map(|title| "-".repeat(title.len()));
        let table = Table::new(header.iter().copied()).rows([underline]).rows(rows).gaps(&[2]).trimmed();
        for line in table.lines() {
            let _ = writeln!(self.text, "  {}", line.one_line());
        }
    }

    /// Writes the common metadata.
    pub fn head(&mut self, object: &Value) {
        let metadata = &object["metadata"];
        self.line(0, "Name", &format_value(&metadata["name"]));
        if metadata["namespace"].is_string() {
            self.line(0, "Namespace", &format_value(&metadata["namespace"]));
        }

        self.pairs(0, "Labels", &metadata["labels"]);
        self.pairs(0, "Annotations", &metadata["annotations"]);
        self.line(0, "Created", &format_value(&metadata["creationTimestamp"]));
        if metadata["deletionTimestamp"].is_string() {
            self.line(0, "Terminating since", &format_value(&metadata["deletionTimestamp"]));
        }

        for owner in
            metadata["ownerReferences"].as_array().into_iter().flatten().filter(|owner| owner["controller"] == true)
        {
            self.line(
                0,
                "Controlled By",
                &format!("{}/{}", format_value(&owner["kind"]), format_value(&owner["name"])),
            );
        }
    }

    /// Writes all fields except the metadata.
    pub fn rest(&mut self, object: &Value) {
        for (name, value) in object.as_object().into_iter().flatten() {
            if !matches!(name.as_str(), "metadata" | "apiVersion" | "kind") {
                self.field(0, &title(name), value);
            }
        }
    }

    fn field(&mut self, depth: usize, name: &str, value: &Value) {
        match value {
            Value::Object(map) if !map.is_empty() => {
                self.section(depth, name);
                for (key, value) in map {
                    self.field(depth + 1, &title(key), value);
                }
            }
            Value::Array(list) if list.iter().any(|item| item.is_object() || item.is_array()) => {
                self.section(depth, name);
                for (index, value) in list.iter().enumerate() {
                    self.field(depth + 1, &format!("[{index}]"), value);
                }
            }
            Value::Array(list) => self.line(depth, name, &list.iter().map(format_value).collect::<Vec<_>>().join(", ")),
            Value::String(text) if text.contains('\n') => {
                self.section(depth, name);
                for line in text.lines() {
                    let _ = writeln!(self.text, "{}{line}", "  ".repeat(depth + 1));
                }
            }
            other => self.line(depth, name, &format_value(other)),
        }
    }

    pub fn conditions(&mut self, conditions: &Value) {
        let Some(list) = conditions.as_array().filter(|list| !list.is_empty()) else { return };
        self.section(0, "Conditions");
        let row = |condition: &Value| {
            ["type", "status", "reason", "message"]
                .map(|field| condition[field].as_str().unwrap_or_default().to_owned())
                .to_vec()
        };
        self.table(&["Type", "Status", "Reason", "Message"], &list.iter().map(row).collect::<Vec<_>>());
    }

    pub fn events(&mut self, events: &[Event]) {
        if events.is_empty() {
            return self.line(0, "Events", "<none>");
        }

        self.section(0, "Events");
        let row = |event: &Event| {
            let source = event.source.as_ref().and_then(|source| source.component.clone());
            let cells = [
                event.type_.clone(),
                event.reason.clone(),
                event.last_timestamp.as_ref().map(|time| time.0.to_string()),
                Some(event.count.unwrap_or(1).to_string()),
                source.or(event.reporting_component.clone()),
                event.message.clone(),
            ];
            cells.map(|cell| format_value(&cell.unwrap_or_default().into())).to_vec()
        };
        let rows: Vec<Vec<String>> = events.iter().map(row).collect();
        self.table(&["Type", "Reason", "Last Seen", "Count", "From", "Message"], &rows);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn any_object_is_described_field_by_field() {
        let object = json!({"apiVersion": "v1", "kind": "X", "metadata": {"name": "a", "creationTimestamp": "t", "labels": {"a": "b", "c": "d"}},
            "data": {"hostPath": "1\n2\n", "ca.crt": "x"}, "verbs": ["get", "list"], "rules": [{"a": 1}]});
        let mut page = Page::default();

        page.head(&object);
        page.rest(&object);
        page.events(&[]);
        let expected = "Name:              a\nLabels:            a=b\n                   c=d\nAnnotations:       <none>\nCreated:           t\n\
            Data:\n  Host Path:\n    1\n    2\n  ca.crt:          x\nVerbs:             get, list\nRules:\n  [0]:\n    A:             1\nEvents:            <none>\n";

        assert_eq!(page.text(), expected);
    }
}
