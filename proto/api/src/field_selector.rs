//! Field selectors: `metadata.name=a,status.phase!=Running`.
//!
//! Only some fields of each kind are selectable. Others are rejected with one of two upstream messages: kinds with
//! extra selectable fields report an unsupported label, and the rest list the two fields that all kinds support.

use crate::registry::Kind;
use crate::status::Status;
use skiff_json::Value;
use skiff_types::meta;

/// All terms must match.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FieldSelector {
    terms: Vec<Term>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Term {
    pub field: String,
    pub value: String,
    pub negated: bool,
}

impl FieldSelector {
    /// Parses `text` and checks that each field is selectable for the kind.
    pub fn parse(kind: &Kind, text: &str) -> Result<Self, Status> {
        let mut terms = Vec::new();
        for part in split(text) {
            let (field, value, negated) = term(&part)
                .ok_or_else(|| Status::bad_request(format!("invalid selector: '{text}'; can't understand '{part}'")))?;
            let value = unescape(value).map_err(Status::bad_request)?;
            check(kind, field)?;
            terms.push(Term { field: field.to_string(), value, negated });
        }
        Ok(FieldSelector { terms })
    }

    /// Parses `text` without checking fields against a kind. Returns `None` on a syntax error.
    pub fn read(text: &str) -> Option<Self> {
        let parse_term = |part: String| {
            let (field, value, negated) = term(&part)?;
            Some(Term { field: field.to_string(), value: unescape(value).ok()?, negated })
        };
        Some(FieldSelector { terms: split(text).into_iter().map(parse_term).collect::<Option<_>>()? })
    }

    /// Adds an equality term.
    pub fn and(mut self, field: &str, value: &str) -> Self {
        self.terms.push(Term { field: field.into(), value: value.into(), negated: false });
        self
    }

    pub fn is_everything(&self) -> bool {
        self.terms.is_empty()
    }

    pub fn terms(&self) -> &[Term] {
        &self.terms
    }

    /// The value that `field` must equal, if any.
    pub fn required(&self, field: &str) -> Option<&str> {
        self.terms.iter().find(|term| term.field == field && !term.negated).map(|term| term.value.as_str())
    }

    pub fn matches(&self, kind: &Kind, object: &Value) -> bool {
        self.terms.iter().all(|term| (field_of(kind, object, &term.field) == term.value) != term.negated)
    }
}

/// Splits at unescaped commas.
fn split(text: &str) -> Vec<String> {
    let mut parts = vec![String::new()];
    let mut is_escaped = false;
    for character in text.chars() {
        if character == ',' && !is_escaped {
            parts.push(String::new());
            continue;
        }
        is_escaped = character == '\\' && !is_escaped;
        if let Some(last) = parts.last_mut() {
            last.push(character);
        }
    }

    parts.retain(|part| !part.is_empty());
    parts
}

/// Parses a term into field, value and negation flag.
fn term(part: &str) -> Option<(&str, &str, bool)> {
    for (index, _) in part.char_indices() {
        let rest = &part[index..];
        if let Some(value) = rest.strip_prefix("!=") {
            return Some((&part[..index], value, true));
        }
        if let Some(value) = rest.strip_prefix("==").or_else(|| rest.strip_prefix('=')) {
            return Some((&part[..index], value, false));
        }
    }
    None
}

fn unescape(value: &str) -> Result<String, String> {
    let mut out = String::with_capacity(value.len());
    let mut chars = value.chars();
    while let Some(character) = chars.next() {
        match character {
            '\\' => match chars.next() {
                Some(character @ ('\\' | ',' | '=')) => out.push(character),
                Some(character) => {
                    return Err(format!("invalid field selector: invalid escape sequence: \\{character}"));
                }
                None => return Err("invalid field selector: invalid escape sequence: \\".into()),
            },
            ',' | '=' => {
                return Err(format!("invalid field selector: a ',' or '=' in a value needs a backslash: {value}"));
            }
            character => out.push(character),
        }
    }
    Ok(out)
}

fn check(kind: &Kind, field: &str) -> Result<(), Status> {
    if field == "metadata.name" || (field == "metadata.namespace" && kind.namespaced) {
        return Ok(());
    }
    match kind.rules.selectable() {
        Some(supported) if supported.contains(&field) => Ok(()),
        Some(_) => Err(Status::bad_request(format!("field label not supported: {field}"))),
        None if field == "metadata.namespace" => Ok(()),
        None => {
            let hint = "only \"metadata.name\", \"metadata.namespace\"";
            Err(Status::bad_request(format!("\"{field}\" is not a known field selector: {hint}")))
        }
    }
}

/// Whether a field can be read from the object's storage key.
pub fn is_in_key(field: &str) -> bool {
    matches!(field, "metadata.name" | "metadata.namespace")
}

/// The selectable fields that are read from the object instead of its key. One stored object may be served as several
/// kinds, so an Event has the field names of both its groups.
pub fn of_kind(kind: &Kind) -> Vec<&str> {
    kind.rules.stored_fields()
}

/// The value of a selectable field, as text.
pub fn field_of(kind: &Kind, object: &Value, field: &str) -> String {
    match field {
        "metadata.name" => meta::name(object).to_string(),
        "metadata.namespace" => meta::namespace(object).to_string(),
        kind_field => kind.rules.field(object, kind_field),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds;
    use skiff_json::json;

    #[test]
    fn selectors_match_pod_fields() {
        let pods = kinds::by_resource("", "v1", "pods").expect("pods");
        let pod = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": {"hostNetwork": true}, "status": {"phase": "Running"}});
        for (text, expected) in [
            ("", true),
            ("metadata.name=a", true),
            ("metadata.name==a", true),
            ("metadata.name!=a", false),
            ("metadata.name=a,", true),
            ("status.phase=Running,spec.nodeName=", true),
            ("spec.hostNetwork=true", true),
            ("metadata.name=a\\,b", false),
        ] {
            let selector = FieldSelector::parse(&pods, text).expect(text);
            assert_eq!(selector.matches(&pods, &pod), expected, "{text}");
        }
    }

    #[test]
    fn events_are_found_in_both_forms() {
        let core = json!({"source": {"component": "a"}, "reportingComponent": "r", "involvedObject": {"name": "x"}});
        let new =
            json!({"deprecatedSource": {"component": "a"}, "reportingController": "r", "regarding": {"name": "x"}});
        let plain = json!({"reportingController": "r", "regarding": {"name": "x"}});

        let check = |group: &str, event: &Value, text: &str, expected: bool| {
            let kind = kinds::by_resource(group, "v1", "events").expect("events");
            let selector = FieldSelector::parse(&kind, text).expect(text);
            assert_eq!(selector.matches(&kind, event), expected, "{group} {text} {event}");
        };

        for event in [&core, &new] {
            check("", event, "source=a", true);
            check("", event, "source=r", false);
            check("", event, "reportingComponent=r,involvedObject.name=x", true);
            check("events.k8s.io", event, "reportingController=r,regarding.name=x", true);
            check("events.k8s.io", event, "reportingController=a", false);
        }

        check("", &plain, "source=r", true);
        check("", &plain, "reportingComponent=r", true);
    }

    #[test]
    fn rejects_invalid_selectors() {
        for (plural, text, expected) in [
            ("pods", "metadata.name", "invalid selector: 'metadata.name'; can't understand 'metadata.name'"),
            ("pods", "spec.x=1", "field label not supported: spec.x"),
            ("pods", "=a", "field label not supported: "),
            (
                "configmaps",
                "data.a=b",
                "\"data.a\" is not a known field selector: only \"metadata.name\", \"metadata.namespace\"",
            ),
        ] {
            let kind = kinds::by_resource("", "v1", plural).expect(plural);
            assert_eq!(FieldSelector::parse(&kind, text).expect_err(text).message, expected);
        }
    }
}
