//! Sets keys in the text of a configuration file, and keeps its other lines and its comments.

use super::config_file::{self, Keys, texts};
use skiff_json::Value;

const HEADER: &str = "# Each key is a flag of `skiff server` or `skiff agent`. Restart the service after a change.\n";

/// Returns the file with the values of `new_keys`. A file that has them all is returned unchanged.
pub fn merge(file: &[u8], new_keys: &Keys) -> anyhow::Result<String> {
    let (text, mut expected) = config_file::parse(file)?;
    let newline = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let mut lines: Vec<String> = if text.is_empty() { HEADER } else { text }.lines().map(String::from).collect();

    let is_new =
        |(key, value): &(&String, &Value)| !expected.get(*key).is_some_and(|existing| is_same(existing, value));
    let changes: Keys = new_keys.iter().filter(is_new).map(|(key, value)| (key.clone(), value.clone())).collect();
    if changes.is_empty() && !file.is_empty() {
        return Ok(String::from_utf8(file.to_vec())?);
    }

    for (key, value) in &changes {
        set(&mut lines, key, value);
    }
    expected.extend(changes);

    let has_expected = |text: &String| {
        config_file::parse(text.as_bytes()).is_ok_and(|(_, keys)| {
            keys.len() == expected.len()
                && keys.iter().all(|(key, existing)| expected.get(key).is_some_and(|value| is_same(existing, value)))
        })
    };
    // A layout that cannot be edited by line, such as JSON, is kept as a comment.
    let rewritten =
        text.lines().map(|line| format!("# {line}")).chain(expected.iter().map(|(key, value)| line(key, value)));
    let candidates = [lines, rewritten.collect()].map(|lines| lines.join(newline) + newline);
    let merged = candidates.into_iter().find(has_expected);
    merged.ok_or_else(|| anyhow::anyhow!("a value cannot be written as YAML; remove its control characters"))
}

/// Whether two values stand for the same flag, as `a` and `[a]` do.
pub fn is_same(first: &Value, second: &Value) -> bool {
    texts(first).join(",") == texts(second).join(",")
}

/// Replaces the lines of a key, or appends it. Replaced lines that have a comment are commented out.
fn set(lines: &mut Vec<String>, key: &str, value: &Value) {
    let Some(start) = config_file::line_of(&lines.join("\n"), key).map(|number| number - 1) else {
        return lines.push(line(key, value));
    };

    let is_comment = |line: &str| line.trim().is_empty() || line.trim_start().starts_with('#');
    let block = lines[start + 1..].iter().take_while(|line| is_comment(line) || line.starts_with([' ', '-', ']']));
    let last = block.enumerate().filter(|(_, line)| !is_comment(line)).last();
    let end = start + 1 + last.map_or(0, |(index, _)| index + 1);

    let commented = lines[start..end].iter().filter(|line| line.contains('#'));
    let comments: Vec<_> =
        commented.map(|line| if is_comment(line) { line.clone() } else { format!("# {line}") }).collect();
    lines.splice(start..end, comments.into_iter().chain([line(key, value)]));
}

pub fn line(key: &str, value: &Value) -> String {
    format!("{key}: {}", yaml(value))
}

/// Quotes all text that YAML could read as something else.
fn yaml(value: &Value) -> String {
    match value {
        Value::Array(items) => format!("[{}]", items.iter().map(yaml).collect::<Vec<_>>().join(", ")),
        Value::String(text)
            if text.chars().all(|character| character.is_ascii_alphanumeric() || "/._-=:".contains(character)) =>
        {
            let parsed = serde_yaml::from_str::<Value>(text).unwrap_or_default();
            let is_plain = parsed == *value || parsed.as_u64().is_some_and(|number| number.to_string() == *text);
            if is_plain { text.clone() } else { value.to_string() }
        }
        _ => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    fn merged(file: &str, given: Value) -> String {
        merge(file.as_bytes(), given.as_object().unwrap()).unwrap()
    }

    #[test]
    fn other_lines_and_comments_stay() {
        for (file, given, expected) in [
            ("# mine\nname: a", json!({"mtu": "1400"}), "# mine\nname: a\nmtu: 1400\n"),
            ("name: a\r\n# why\r\nmtu: 1\r\n", json!({"name": "b"}), "name: b\r\n# why\r\nmtu: 1\r\n"),
            ("mtu: 1 # VPN\n", json!({"mtu": "2"}), "# mtu: 1 # VPN\nmtu: 2\n"),
            ("san:\n- a\n# old\n- b\n\n# next\nx: z\n", json!({"san": ["c"]}), "# old\nsan: [c]\n\n# next\nx: z\n"),
            ("{\"name\": \"a\"} # c", json!({"on2": true}), "# {\"name\": \"a\"} # c\nname: a\non2: true\n"),
            ("\u{feff}san: a\nmtu: 1", json!({"san": ["a"], "mtu": "1"}), "\u{feff}san: a\nmtu: 1"),
        ] {
            assert_eq!(merged(file, given), expected, "{file:?}");
        }
    }

    #[test]
    fn text_stays_text() {
        for text in ["no", "1.10", "007", "", "null", "-", "a: b # c", "a\nb: \"c\"", "[::1]:80", "a,b", "x:", "ü"] {
            let file = merged("", json!({"one": text, "list": [text]}));
            assert_eq!(
                Value::Object(config_file::parse(file.as_bytes()).unwrap().1),
                json!({"one": text, "list": [text]})
            );
        }
    }
}
