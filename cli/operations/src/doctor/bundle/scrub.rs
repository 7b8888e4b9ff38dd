//! Removes credentials from the free text of a bundle: logs, and the messages of events and conditions.

use regex::Regex;
use skiff_base::redact::redact;
use skiff_json::Value;
use skiff_types::meta::{list_at, name, str_at};
use std::sync::LazyLock;

/// A shorter value would also match ordinary words and numbers.
const LITERAL_BYTES_MIN: usize = 8;

/// The message of an exec probe or hook that timed out. A log may have escaped it, and an event may have cut it short.
static PROBE_COMMAND: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r#"command \\*"(?:.*"( timed out)|.*)"#).expect("a constant pattern"));

#[derive(Default)]
pub struct Scrubber {
    /// The credentials in the environment of pods, which a failing probe may print. The longest is first.
    literals: Vec<String>,
}

impl Scrubber {
    pub fn for_pods(pods: &[Value]) -> Scrubber {
        let mut literals = Vec::new();
        for pod in pods {
            let containers = ["containers", "initContainers"].map(|list| list_at(pod, &["spec", list]));
            for variable in containers.into_iter().flatten().flat_map(|container| list_at(container, &["env"])) {
                let value = str_at(variable, &["value"]);
                let assignment = format!("_{}={value}", str_at(variable, &["name"]));

                // Replacing a part of a name would hide the pod, and its other mentions would reveal the value.
                if value.len() >= LITERAL_BYTES_MIN && !name(pod).contains(value) && redact(&assignment) != assignment {
                    literals.push(value.to_owned());
                }
            }
        }

        literals.sort_by(|a, b| (b.len(), b).cmp(&(a.len(), a)));
        literals.dedup();
        Scrubber { literals }
    }

    pub fn text(&self, text: &str) -> String {
        let mut text = PROBE_COMMAND.replace_all(text, "command [redacted]$1").into_owned();
        for literal in &self.literals {
            if text.contains(literal) {
                text = text.replace(literal, "[redacted]");
            }
        }
        redact(&text)
    }

    /// Scrubs each string on its own, so that the document stays valid.
    pub fn json(&self, value: &mut Value) {
        match value {
            Value::String(text) => *text = self.text(text),
            Value::Array(items) => {
                for item in items {
                    self.json(item);
                }
            }
            Value::Object(members) => {
                for member in members.values_mut() {
                    self.json(member);
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn probe_commands_and_the_credentials_of_pods_are_removed() {
        let env = json!([{"name": "DB_PASSWORD", "value": "correct horse"}, {"name": "STAGE", "value": "production"}]);
        let scrubber = Scrubber::for_pods(&[json!({"spec": {"containers": [{"env": env}]}})]);

        let cases = [
            ("production rejected correct horse", "production rejected [redacted]"),
            (r#"failed: command "db -p \"x\"" timed out: 1s"#, "failed: command [redacted] timed out: 1s"),
            (r#"cause="command \"db -px\" timed out" pod=a/b"#, r#"cause="command [redacted] timed out" pod=a/b"#),
            ("command \"db -px\nnext line", "command [redacted]\nnext line"),
            ("command exited with code 1", "command exited with code 1"),
        ];
        for (text, expected) in cases {
            assert_eq!(scrubber.text(text), expected);
        }
    }
}
