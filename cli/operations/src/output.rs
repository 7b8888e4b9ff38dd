//! Output formatting: server-side tables, and objects as YAML, JSON, names or JSONPath.

use skiff_console::table::{Column, Table};
use skiff_json::{Value, json};
use skiff_types::jsonpath::Template;
use std::str::FromStr;

/// The value of `-o`.
#[derive(Clone, Debug, PartialEq)]
pub enum OutputFormat {
    TablePrinter { wide: bool },
    Yaml,
    Json,
    Name,
    JsonPath(Template),
}

impl FromStr for OutputFormat {
    type Err = String;
    fn from_str(text: &str) -> Result<OutputFormat, String> {
        match text {
            "" => Ok(OutputFormat::TablePrinter { wide: false }),
            "wide" => Ok(OutputFormat::TablePrinter { wide: true }),
            "yaml" => Ok(OutputFormat::Yaml),
            "json" => Ok(OutputFormat::Json),
            "name" => Ok(OutputFormat::Name),
            other => match other.strip_prefix("jsonpath=") {
                Some(template) => {
                    Template::parse(template).map(OutputFormat::JsonPath).map_err(|error| format!("{error:#}"))
                }
                None => Err(format!("{other:?} is not one of wide, yaml, json, name, jsonpath=TEMPLATE")),
            },
        }
    }
}

/// Removes `metadata.managedFields`.
pub fn without_managed_fields(mut object: Value) -> Value {
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.remove("managedFields");
    }
    object
}

/// Wraps objects in a `List`.
pub fn list_of(objects: Vec<Value>) -> Value {
    json!({"apiVersion": "v1", "items": objects, "kind": "List", "metadata": {"resourceVersion": ""}})
}

/// Formats an object in a non-table format.
pub fn object(format: &OutputFormat, object: &Value) -> String {
    match format {
        OutputFormat::Yaml => {
            let mut out = String::new();
            skiff_types::yaml::write(object, &mut out);
            out
        }
        OutputFormat::JsonPath(template) => template.render(object),
        _ => format!("{}\n", skiff_json::to_string_pretty(object).unwrap_or_default()),
    }
}

/// A table printer. Column widths only grow, and persist for rows added by a watch.
#[derive(Clone, Debug, Default)]
pub struct TablePrinter {
    /// Indexes of the server's columns to show.
    visible_columns: Vec<usize>,
    header: Vec<String>,
    widths: Vec<usize>,
    pub options: TableOptions,
}

#[derive(Clone, Debug, Default)]
pub struct TableOptions {
    pub wide: bool,
    pub namespaces: bool,
    pub labels: bool,
    pub no_headers: bool,
    /// A prefix for names, such as `deployment.apps/`.
    pub prefix: String,
}

impl TablePrinter {
    pub fn new(options: TableOptions) -> TablePrinter {
        TablePrinter { options, ..TablePrinter::default() }
    }

    /// Formats a server-side table, with the header on the first call.
    pub fn text(&mut self, table: &Value) -> String {
        let columns = table["columnDefinitions"].as_array().map_or(&[][..], Vec::as_slice);
        let mut lines = Vec::new();
        if self.header.is_empty() && !columns.is_empty() {
            self.visible_columns =
                (0..columns.len()).filter(|&i| self.options.wide || columns[i]["priority"] == 0).collect();
            let names =
                self.visible_columns.iter().map(|&i| columns[i]["name"].as_str().unwrap_or_default().to_uppercase());
            let namespace = self.options.namespaces.then(|| "NAMESPACE".to_owned());
            let labels = self.options.labels.then(|| "LABELS".to_owned());
            self.header = namespace.into_iter().chain(names).chain(labels).collect();
            if !self.options.no_headers {
                lines.push(self.header.clone());
            }
        }

        lines.extend(table["rows"].as_array().into_iter().flatten().map(|row| self.cells(row)));

        let layout = Table::without_header().columns(self.widths.iter().copied().map(Column::AtLeast)).rows(lines);
        self.widths = layout.widths();
        layout.text()
    }

    fn cells(&self, row: &Value) -> Vec<String> {
        let metadata = &row["object"]["metadata"];
        let mut cells = Vec::with_capacity(self.header.len());
        if self.options.namespaces {
            cells.push(metadata["namespace"].as_str().unwrap_or_default().to_owned());
        }

        for (position, &index) in self.visible_columns.iter().enumerate() {
            let cell = match &row["cells"][index] {
                Value::String(text) => text.lines().next().unwrap_or_default().to_owned(),
                Value::Null => "<none>".to_owned(),
                other => other.to_string(),
            };
            cells.push(if position == 0 { format!("{}{cell}", self.options.prefix) } else { cell });
        }

        if self.options.labels {
            cells.push(labels(&metadata["labels"]));
        }
        cells
    }
}

/// `a=b,c=d`, or `<none>`.
pub fn labels(labels: &Value) -> String {
    let pairs: Vec<String> = labels
        .as_object()
        .into_iter()
        .flatten()
        .map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()))
        .collect();
    if pairs.is_empty() { "<none>".into() } else { pairs.join(",") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_columns_follow_the_options() {
        let table = json!({"columnDefinitions": [{"name": "Name", "priority": 0}, {"name": "IP", "priority": 1}, {"name": "Age", "priority": 0}],
            "rows": [{"cells": ["web", "10.42.0.3", "5s"], "object": {"metadata": {"namespace": "shop", "labels": {"a": "b"}}}}]});
        let check =
            |options: TableOptions, expected: &str| assert_eq!(TablePrinter::new(options).text(&table), expected);

        check(TableOptions::default(), "NAME   AGE\nweb    5s\n");
        check(
            TableOptions { wide: true, namespaces: true, labels: true, ..Default::default() },
            "NAMESPACE   NAME   IP          AGE   LABELS\nshop        web    10.42.0.3   5s    a=b\n",
        );
        check(TableOptions { no_headers: true, prefix: "pod/".into(), ..Default::default() }, "pod/web   5s\n");

        let mut watched = TablePrinter::new(TableOptions::default());
        watched.text(&table);
        let event = json!({"columnDefinitions": null, "rows": [{"cells": ["w", null, "9s"]}]});
        assert_eq!(watched.text(&event), "w      9s\n");
    }

    #[test]
    fn only_known_output_formats_parse() {
        let check = |text: &str, ok: bool| assert_eq!(text.parse::<OutputFormat>().is_ok(), ok, "{text}");
        for good in ["wide", "yaml", "json", "name", "jsonpath={.a}"] {
            check(good, true);
        }

        for bad in ["wild", "jsonpath={", "jsonpath"] {
            check(bad, false);
        }
    }
}
