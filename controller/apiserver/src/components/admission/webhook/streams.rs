//! Converts the query of an exec, attach, port-forward or proxy request to the options object that webhooks see (such
//! as `PodExecOptions`), and back.
//!
//! Source: Kubernetes API reference, the query parameters of `connect` operations.

use crate::protocol::http::request::Query;
use skiff_json::{Map, Value, json};

/// A parameter and how it is read.
#[derive(Clone, Copy)]
enum Field {
    Flag(&'static str),
    Text(&'static str),
    Texts(&'static str),
    Numbers(&'static str),
}

use Field::{Flag, Numbers, Text, Texts};

const STREAMS: [Field; 5] = [Flag("stdin"), Flag("stdout"), Flag("stderr"), Flag("tty"), Text("container")];

/// The fields of a kind of options, in their order.
fn fields(kind: &str) -> Vec<Field> {
    match kind {
        "PodExecOptions" => STREAMS.into_iter().chain([Texts("command")]).collect(),
        "PodAttachOptions" => STREAMS.into(),
        "PodPortForwardOptions" => vec![Numbers("ports")],
        _ => vec![Text("path")],
    }
}

/// Builds the options object of `kind` from a query.
pub fn options(kind: &str, query: &Query) -> Value {
    let mut options = Map::new();
    options.insert("kind".into(), json!(kind));
    options.insert("apiVersion".into(), json!("v1"));

    for field in fields(kind) {
        let (name, value) = match field {
            Flag(name) => (name, query.flag(name).then_some(json!(true))),
            Text(name) => (name, query.get(name).map(|text| json!(text))),
            Texts(name) => (name, query.has(name).then(|| query.all(name).collect())),
            Numbers(name) => {
                let numbers =
                    query.all(name).flat_map(|text| text.split(',')).filter_map(|text| text.parse::<u16>().ok());
                (name, query.has(name).then(|| numbers.collect()))
            }
        };
        options.extend(value.map(|value| (name.to_owned(), value)));
    }

    Value::Object(options)
}

/// Replaces the options in a query.
pub fn set_options(kind: &str, query: &mut Query, options: &Value) {
    for field in fields(kind) {
        let (Flag(name) | Text(name) | Texts(name) | Numbers(name)) = field;
        let value = options.get(name).filter(|value| !value.is_null());
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), String::from);
        query.set_all(
            name,
            match value {
                Some(Value::Array(items)) => items.iter().map(text).collect(),
                Some(value) => vec![text(value)],
                None => Vec::new(),
            },
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_round_trip_through_query() {
        let check = |kind: &str, query: &str, expected: Value| {
            let mut query = Query::parse(query);
            let mut found = options(kind, &query);
            set_options(kind, &mut query, &found);
            assert_eq!(options(kind, &query), found, "the options survive a round trip");
            found.as_object_mut().expect("an object").retain(|key, _| !matches!(key.as_str(), "kind" | "apiVersion"));
            assert_eq!(found, expected);
        };

        check(
            "PodExecOptions",
            "command=sh&command=-c&command=a%26b&stdin=true&tty=false&container=main",
            json!({"stdin": true, "container": "main", "command": ["sh", "-c", "a&b"]}),
        );
        check("PodAttachOptions", "stdout=1&command=x", json!({"stdout": true}));
        check("PodPortForwardOptions", "ports=80,443&ports=9", json!({"ports": [80, 443, 9]}));
        check("PodPortForwardOptions", "", json!({}));
    }
}
