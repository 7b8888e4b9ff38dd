//! Formatting of `kubectl get` table cells: ages, lists and template containers.

use jiff::Timestamp;
use skiff_json::Value;
use skiff_objects::selector::LabelSelector;
use skiff_types::meta;

/// Placeholder for an empty list.
pub const NONE: &str = "<none>";
/// Placeholder for an unset field.
pub const UNSET: &str = "<unset>";
const UNKNOWN: &str = "<unknown>";

/// Formats a duration with at most two units: `5s`, `3m20s`, `4h`, `12d`, `2y10d`.
pub fn human_duration(seconds: i64) -> String {
    let minutes = seconds / 60;
    let hours = seconds / 3600;
    let two_units = |major: i64, major_unit: &str, minor: i64, minor_unit: &str| {
        if minor == 0 { format!("{major}{major_unit}") } else { format!("{major}{major_unit}{minor}{minor_unit}") }
    };

    match seconds {
        // Tolerate slight clock skew between machines.
        seconds if seconds < -1 => "<invalid>".into(),
        seconds if seconds < 0 => "0s".into(),
        seconds if seconds < 120 => format!("{seconds}s"),
        seconds if minutes < 10 => two_units(minutes, "m", seconds % 60, "s"),
        _ if minutes < 180 => format!("{minutes}m"),
        _ if hours < 8 => two_units(hours, "h", minutes % 60, "m"),
        _ if hours < 48 => format!("{hours}h"),
        _ if hours < 24 * 8 => two_units(hours / 24, "d", hours % 24, "h"),
        _ if hours < 24 * 365 * 2 => format!("{}d", hours / 24),
        _ if hours < 24 * 365 * 8 => two_units(hours / 24 / 365, "y", (hours / 24) % 365, "d"),
        _ => format!("{}y", hours / 24 / 365),
    }
}

/// Time since the timestamp at `path`, or `<unknown>` if it is missing.
pub fn since(object: &Value, path: &[&str], now: Timestamp) -> String {
    match meta::time_at(object, path) {
        Some(time) => human_duration(now.duration_since(time).as_secs()),
        None => UNKNOWN.into(),
    }
}

/// Time since the object was created.
pub fn age(object: &Value, now: Timestamp) -> Value {
    since(object, &["metadata", "creationTimestamp"], now).into()
}

/// The raw creation timestamp, or null if it is missing.
pub fn created(object: &Value) -> Value {
    meta::at(object, &["metadata", "creationTimestamp"]).cloned().unwrap_or(Value::Null)
}

/// The string at `path`, or empty if it is missing.
pub fn text(object: &Value, path: &[&str]) -> Value {
    meta::str_at(object, path).into()
}

/// The string at `path`, or `placeholder` if it is missing.
pub fn text_or(object: &Value, path: &[&str], placeholder: &str) -> Value {
    let text = meta::str_at(object, path);
    if text.is_empty() { placeholder.into() } else { text.into() }
}

/// The integer at `path`, or 0 if it is missing.
pub fn number(object: &Value, path: &[&str]) -> i64 {
    meta::i64_at(object, path).unwrap_or(0)
}

/// An integer or a string (percentages), else `placeholder`.
pub fn int_or_string(object: &Value, path: &[&str], placeholder: &str) -> Value {
    match meta::at(object, path) {
        Some(Value::String(text)) => text.clone().into(),
        Some(Value::Number(number)) => number.to_string().into(),
        _ => placeholder.into(),
    }
}

/// Items joined by commas, `<none>` when there are none.
pub fn joined(items: impl Iterator<Item = String>) -> String {
    let parts: Vec<String> = items.collect();
    if parts.is_empty() { NONE.into() } else { parts.join(",") }
}

/// The first three items, followed by the number of others.
pub fn first_three(items: &[String], placeholder: &str) -> String {
    if items.is_empty() {
        return placeholder.into();
    }
    let shown = items.iter().take(3).cloned().collect::<Vec<_>>().join(",");
    if items.len() > 3 { format!("{shown} + {} more...", items.len() - 3) } else { shown }
}

/// Names and images of the containers at `path`.
pub fn containers(object: &Value, path: &[&str]) -> [Value; 2] {
    let list = meta::list_at(object, path);
    let joined = |key: &str| list.iter().map(|container| meta::str_at(container, &[key])).collect::<Vec<_>>().join(",");
    [joined("name").into(), joined("image").into()]
}

/// Names and images of the containers in `spec.template`.
pub fn template_containers(object: &Value) -> [Value; 2] {
    containers(object, &["spec", "template", "spec", "containers"])
}

/// A `LabelSelector` in its query form.
pub fn selector(object: &Value, path: &[&str]) -> Value {
    match meta::at(object, path).map(LabelSelector::from_json) {
        Some(Ok(selector)) if !selector.is_everything() => selector.to_string().into(),
        Some(Err(_)) => "<error>".into(),
        _ => NONE.into(),
    }
}

/// The number of entries in a map.
pub fn entries(object: &Value, key: &str) -> usize {
    meta::map_at(object, &[key]).map_or(0, |members| members.len())
}

/// The IP or hostname of a load balancer ingress entry.
pub fn balancer(ingress: &Value) -> String {
    let ip = meta::str_at(ingress, &["ip"]);
    if ip.is_empty() { meta::str_at(ingress, &["hostname"]).into() } else { ip.into() }
}

/// A plain map as `a=b,c=d`, sorted.
pub fn labels(object: &Value, path: &[&str]) -> Value {
    let map = meta::map_at(object, path);
    let mut pairs: Vec<String> =
        map.into_iter().flatten().map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default())).collect();
    pairs.sort();
    joined(pairs.into_iter()).into()
}

#[cfg(test)]
mod tests {
    use super::human_duration;

    #[test]
    fn formats_durations_like_kubectl() {
        for (seconds, expected) in [
            (-5, "<invalid>"),
            (-1, "0s"),
            (0, "0s"),
            (119, "119s"),
            (120, "2m"),
            (200, "3m20s"),
            (600, "10m"),
            (3 * 3600, "3h"),
            (3 * 3600 + 60, "3h1m"),
            (9 * 3600 + 60, "9h"),
            (49 * 3600, "2d1h"),
            (10 * 86400, "10d"),
            (730 * 86400, "2y"),
            (735 * 86400, "2y5d"),
            (3000 * 86400, "8y"),
        ] {
            assert_eq!(human_duration(seconds), expected, "{seconds}");
        }
    }
}
