//! Parses manifests into documents that record their file and line for error messages.

mod locate;

pub use locate::field_errors;
use locate::line_of;
use serde_yaml::DuplicateKeyPolicy;
use skiff_json::Value;
use std::sync::Arc;

/// One object of a manifest file.
#[derive(Clone, Debug)]
pub struct Document {
    /// The file's path; `stdin` for `-`.
    pub file: String,
    /// The 1-based line of the file at which `text` starts.
    line: usize,
    /// The YAML document, which the items of a list share.
    text: Arc<str>,
    /// The object's index, if the document is a list.
    item: Option<usize>,
    pub value: Value,
    /// A problem that [`parse_leniently`] tolerated.
    pub warning: Option<Warning>,
}

/// A mistake in a document that can still be applied. `at` is `file:line`.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Warning {
    #[error("{at}: a key is repeated, and its last value is used")]
    RepeatedKey { at: String },
    /// A character that only looks like a space.
    #[error("{0}")]
    FalseSpace(String),
}

impl Document {
    /// `file:line` of a field (`spec.template.spec.containers[0].image`), or of the document when the field is not in
    /// it.
    pub fn location(&self, field: &str) -> String {
        let path = self.item.map_or_else(|| field.to_owned(), |index| format!("items[{index}].{field}"));
        let offset = line_of(&self.text, &path).unwrap_or_else(|| first_line(&self.text));
        format!("{}:{}", self.file, self.line + offset)
    }
}

/// Returns the 0-based index of the first line that is neither blank nor a comment.
fn first_line(text: &str) -> usize {
    text.lines().position(|line| !line.trim().is_empty() && !line.trim_start().starts_with('#')).unwrap_or(0)
}

/// Parses YAML or JSON into documents, expanding lists and skipping empty documents. An invalid document yields a
/// message that starts with `file:line`, and does not affect the others.
pub fn parse(file: &str, text: &str) -> Vec<Result<Document, String>> {
    parse_with(file, text, false)
}

/// Like [`parse`], but the last value of a repeated key wins, as in kubectl. A repeated `kind` remains an error,
/// because it means that a `---` is missing and an object would be lost.
pub fn parse_leniently(file: &str, text: &str) -> Vec<Result<Document, String>> {
    parse_with(file, text, true)
}

fn parse_with(file: &str, text: &str, is_lenient: bool) -> Vec<Result<Document, String>> {
    let mut documents = Vec::new();
    let text = skiff_types::invisible::normalize_line_ends(text);
    for (line, text) in split(text.trim_start_matches('\u{feff}')).into_iter().flat_map(split_json) {
        if text.lines().all(|line| line.trim().is_empty() || line.trim_start().starts_with('#')) {
            continue;
        }

        let read = |duplicate_keys: DuplicateKeyPolicy| {
            let options = skiff_objects::yaml::options(duplicate_keys);
            serde_yaml::from_str_with_options::<Value>(&text, options)
        };
        let line_in_file = |error: &serde_yaml::Error| {
            line + error.location().map_or(0, |location| (location.line() as usize).saturating_sub(1))
        };

        let has_two_kinds = text.lines().filter(|line| line.starts_with("kind:")).count() > 1;
        let mut parsed = read(DuplicateKeyPolicy::Error);
        let mut warning = None;
        if let Some(error) = parsed.as_ref().err().filter(|_| is_lenient && !has_two_kinds) {
            warning = Some(Warning::RepeatedKey { at: format!("{file}:{}", line_in_file(error)) });
            parsed = read(DuplicateKeyPolicy::LastWins);
        }

        let false_space = skiff_types::invisible::find_false_space(&text);
        let false_space = false_space.map(|space| format!("{file}:{}: {space}", line + space.line - 1));
        let is_object = parsed.as_ref().is_ok_and(|value| value["kind"].is_string() && !value["metadata"].is_string());
        if let Some(message) = false_space.clone().filter(|_| !is_object) {
            documents.push(Err(message));
            continue;
        }
        let warning = false_space.map(Warning::FalseSpace).or(warning);

        match parsed {
            Ok(Value::Null) => {}
            Ok(value) if value.is_object() => {
                let document = Document { file: file.into(), line, text: text.into(), item: None, value, warning };
                documents.extend(expand(document).into_iter().map(Ok));
            }
            Ok(_) => {
                let line = line + first_line(&text);
                documents.push(Err(format!("{file}:{line}: an object was expected, with apiVersion and kind")));
            }
            Err(error) => {
                // The parser's message can quote the text.
                let message = match text.contains("Secret") {
                    _ if has_two_kinds => "kind is set twice; put a line with --- between objects".into(),
                    true => "invalid YAML (no details, because the document may hold a Secret)".into(),
                    false => strip_location(&error.to_string()),
                };
                documents.push(Err(format!("{file}:{}: {message}", line_in_file(&error))));
            }
        }
    }
    documents
}

/// Returns the items of a `List` or of a typed list such as `PodList`, or else the document itself.
fn expand(mut list: Document) -> Vec<Document> {
    let kind = list.value["kind"].as_str().and_then(|kind| kind.strip_suffix("List")).map(str::to_owned);
    // A custom resource can be called `AllowList` and have `items`, but a list has no name.
    let kind = kind.filter(|kind| kind.is_empty() || list.value["metadata"]["name"].is_null());
    let Some(kind) = kind.filter(|_| list.value["items"].is_array()) else { return vec![list] };

    let mut value = list.value.take();
    let items = value["items"].as_array_mut().map(std::mem::take).unwrap_or_default();
    let document = |(index, mut item): (usize, Value)| {
        if let Some(fields) = item.as_object_mut().filter(|_| !kind.is_empty()) {
            fields.entry("kind").or_insert_with(|| kind.as_str().into());
            fields.entry("apiVersion").or_insert_with(|| value["apiVersion"].clone());
        }
        Document { item: Some(index), value: item, ..list.clone() }
    };
    items.into_iter().enumerate().map(document).collect()
}

/// Splits a sequence of JSON objects, which is not valid YAML. Returns any other text as it is.
fn split_json((mut line, text): (usize, String)) -> Vec<(usize, String)> {
    let mut parts = Vec::new();
    let mut rest = text.as_str();
    while rest.trim_start().starts_with('{') {
        let mut objects = skiff_json::Deserializer::from_str(rest).into_iter::<serde::de::IgnoredAny>();
        let Some(Ok(_)) = objects.next() else { break };
        let (object, after) = rest.split_at(objects.byte_offset());
        parts.push((line, object.to_owned()));
        line += object.matches('\n').count();
        rest = after;
    }

    parts.push((line, rest.to_owned()));
    parts
}

/// Splits at `---` lines, returning each part with its 1-based start line.
fn split(text: &str) -> Vec<(usize, String)> {
    let mut parts = vec![(1, String::new())];
    for (index, line) in text.lines().enumerate() {
        if let Some(rest) = line.strip_prefix("---").filter(|rest| rest.is_empty() || rest.starts_with([' ', '\t'])) {
            parts.push((index + 1, format!("{}\n", rest.trim_start())));
        } else if let Some((_, part)) = parts.last_mut() {
            part.push_str(line);
            part.push('\n');
        }
    }
    parts
}

/// Strips the parser's line numbers, which are relative to the document instead of the file.
fn strip_location(message: &str) -> String {
    let first_line = message.lines().next().unwrap_or_default();
    let first_line = first_line.split(", set DuplicateKeyPolicy").next().unwrap_or_default();
    let end = first_line.find(" at line ").unwrap_or(first_line.len());
    let text = first_line[..end].trim_end_matches(':');
    match text.strip_prefix("error: ").unwrap_or(text).split_once(": ") {
        Some((location, rest)) if location.starts_with("line ") => rest.to_owned(),
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn documents(text: &str) -> Vec<Document> {
        parse("f.yaml", text).into_iter().map(Result::unwrap).collect()
    }

    fn errors(text: &str) -> Vec<String> {
        parse("f.yaml", text).into_iter().filter_map(Result::err).collect()
    }

    #[test]
    fn accepts_files_as_editors_and_tools_write_them() {
        let check = |text: &str, expected: &[&str]| {
            let found = documents(text);
            let found = found
                .iter()
                .map(|document| format!("{} {}", document.value["kind"].as_str().unwrap(), document.location("")));
            assert_eq!(found.collect::<Vec<_>>(), expected, "{text}");
        };

        check("\u{feff}---\r\nkind: A\r\n--- # next\r\nkind: B\r\n", &["A f.yaml:2", "B f.yaml:4"]);
        check("--- {kind: A}\n", &["A f.yaml:1"]);
        check("{\n\t\"kind\": \"A\"\n}\n{\"kind\": \"B\"}\n", &["A f.yaml:1", "B f.yaml:4"]);
        check("kind: PodList\nitems:\n- {}\n- {}\n", &["Pod f.yaml:3", "Pod f.yaml:4"]);
        check("kind: AllowList\nmetadata: {name: a}\nitems: []\n", &["AllowList f.yaml:1"]);
    }

    #[test]
    fn lenient_parsing_warns_about_repeated_keys_but_loses_no_object() {
        let document = parse_leniently("f", "kind: A\ndata:\n  k: one\n  k: two\n").remove(0).unwrap();
        assert_eq!(document.value["data"]["k"], "two");
        assert!(document.warning.unwrap().to_string().starts_with("f:4: a key is repeated"));
        assert!(parse_leniently("f", "kind: A\nkind: B\n").remove(0).unwrap_err().contains("---"));
    }

    #[test]
    fn errors_do_not_quote_secrets() {
        let errors = errors("kind: Secret\nstringData:\n  hunter2: a\n  hunter2: b\n");
        assert!(errors[0].starts_with("f.yaml:4: ") && !errors[0].contains("hunter2"), "{errors:?}");
    }

    #[test]
    fn documents_record_their_lines() {
        let text = "# first\napiVersion: v1\nkind: ConfigMap\n---\n# nothing\n---\nkind: List\nitems:\n- kind: A\n- kind: B\n---\n\nkind: C\nspec:\n  x: 1\n";
        let found = documents(text);
        let kinds: Vec<_> = found.iter().map(|document| document.value["kind"].as_str().unwrap()).collect();

        assert_eq!(kinds, ["ConfigMap", "A", "B", "C"]);
        assert_eq!(found[0].location(""), "f.yaml:2");
        assert_eq!(found[3].location(""), "f.yaml:13");
        assert_eq!(found[3].location("spec.x"), "f.yaml:15");
    }

    /// An untrusted file may expand exponentially through aliases ("billion laughs").
    #[test]
    fn rejects_alias_expansion_bomb() {
        let mut laughs = "a0: &a0 [x,x,x,x,x,x,x,x,x,x]\n".to_string();
        for n in 1..12 {
            laughs.push_str(&format!("a{n}: &a{n} [{}]\n", vec![format!("*a{}", n - 1); 10].join(",")));
        }

        for text in [laughs, "[".repeat(500_000), "- ".repeat(500_000)] {
            // Unbounded expansion would exhaust memory.
            assert!(!errors(&text).is_empty(), "{}", &text[..40]);
        }
    }

    #[test]
    fn errors_include_line_numbers() {
        let check = |text: &str, expected: &[&str]| {
            let errors = errors(text);
            assert_eq!(errors.len(), expected.len(), "{errors:?}");
            for (error, start) in errors.iter().zip(expected) {
                assert!(error.starts_with(start), "{error} does not start with {start}");
            }
        };

        check("kind: A\n---\nkind: B\nkind: C\n", &["f.yaml:4: "]);
        check("just words\n", &["f.yaml:1: an object was expected"]);
        check("a: [1\n---\nb: {\n", &["f.yaml:", "f.yaml:"]);
        check("a: 1\n b: 2\n", &["f.yaml:2: "]);
    }
}
