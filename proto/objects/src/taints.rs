//! The text form of taints, and toleration matching for scheduling and eviction.

use k8s_openapi::api::core::v1::{Taint, Toleration};
use skiff_types::meta::names;

/// Node annotation of an agent that admits pods with a controller or a claim in spite of its pressure conditions.
pub const ADMITS_UNDER_PRESSURE: &str = "skiff.dev/admits-under-pressure";

/// The resource that a node lacks, if this is the key of a pressure taint.
pub fn lacking_resource(key: &str) -> Option<&'static str> {
    match key {
        "node.kubernetes.io/disk-pressure" => Some("disk space"),
        "node.kubernetes.io/memory-pressure" => Some("memory"),
        "node.kubernetes.io/pid-pressure" => Some("process IDs"),
        _ => None,
    }
}

/// Parses and validates `key[=value]:Effect`, the syntax of `kubectl taint`.
pub fn parse(text: &str) -> Result<Taint, String> {
    const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];
    let (pair, effect) = text
        .rsplit_once(':')
        .filter(|(_, effect)| EFFECTS.contains(effect))
        .ok_or("expected key[=value]:Effect, with the effect NoSchedule, PreferNoSchedule or NoExecute")?;
    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
    validate_pair(key, value)?;
    let value = Some(value.to_owned()).filter(|value| !value.is_empty());
    Ok(Taint { key: key.into(), value, effect: effect.into(), time_added: None })
}

/// Parses the taints of one node, which must differ in key or effect.
pub fn parse_all(texts: &[String]) -> Result<Vec<Taint>, String> {
    let mut taints: Vec<Taint> = Vec::new();
    for text in texts {
        let taint = parse(text).map_err(|problem| format!("{text:?}: {problem}"))?;
        if taints.iter().any(|other| other.key == taint.key && other.effect == taint.effect) {
            return Err(format!("the key {} has the effect {} twice; remove one", taint.key, taint.effect));
        }
        taints.push(taint);
    }
    Ok(taints)
}

/// Validates the key and value of a taint or a label.
pub fn validate_pair(key: &str, value: &str) -> Result<(), String> {
    let key_errors = names::qualified_name(key).into_iter().map(|problem| format!("invalid key: {problem}"));
    let value_errors = names::label_value(value).into_iter().map(|problem| format!("invalid value: {problem}"));
    key_errors.chain(value_errors).next().map_or(Ok(()), Err)
}

/// The inverse of [`parse`].
pub fn format(taint: &Taint) -> String {
    match taint.value.as_deref().unwrap_or_default() {
        "" => format!("{}:{}", taint.key, taint.effect),
        value => format!("{}={value}:{}", taint.key, taint.effect),
    }
}

/// Whether a toleration matches a taint (Kubernetes API reference, `Toleration`). An empty effect matches all effects,
/// and an empty key with `Exists` all keys.
pub fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let non_empty = |field: &'_ Option<String>| field.clone().filter(|text| !text.is_empty());
    if non_empty(&toleration.effect).is_some_and(|effect| effect != taint.effect) {
        return false;
    }

    let matches_any_value = toleration.operator.as_deref() == Some("Exists");
    match non_empty(&toleration.key) {
        None => matches_any_value,
        Some(key) if key != taint.key => false,
        Some(_) => {
            matches_any_value
                || toleration.value.as_deref().unwrap_or_default() == taint.value.as_deref().unwrap_or_default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_kubectl_syntax() {
        for text in ["gpu:NoSchedule", "example.com/pool=db:NoExecute", "a=b:PreferNoSchedule"] {
            assert_eq!(format(&parse(text).unwrap()), text);
        }

        assert_eq!(parse("a=:NoSchedule"), parse("a:NoSchedule"));
        for (text, expected) in [
            ("gpu", "expected key"),
            ("gpu=1:noschedule", "expected key"),
            ("gpu:NoSchedule-", "expected key"),
            (":NoSchedule", "invalid key"),
            ("a b:NoSchedule", "invalid key"),
            ("a=b=c:NoSchedule", "invalid value"),
        ] {
            assert!(parse(text).unwrap_err().starts_with(expected), "{text}");
        }
    }

    #[test]
    fn matches_tolerations_to_taints() {
        let toleration = |key: &str, operator: &str, value: &str, effect: &str| {
            let text = |t: &str| Some(t.to_owned());
            Toleration {
                key: text(key),
                operator: text(operator),
                value: text(value),
                effect: text(effect),
                ..Default::default()
            }
        };

        let taint =
            Taint { key: "k".into(), value: Some("v".into()), effect: "NoExecute".into(), ..Default::default() };
        let check = |t: Toleration, expected| assert_eq!(tolerates(&t, &taint), expected, "{t:?}");

        check(toleration("k", "Equal", "v", "NoExecute"), true);
        check(toleration("k", "Equal", "w", "NoExecute"), false);
        check(toleration("k", "Equal", "v", "NoSchedule"), false);
        check(toleration("k", "Exists", "", ""), true);
        check(toleration("", "Exists", "", ""), true);
        check(toleration("", "Equal", "v", ""), false);
        check(toleration("l", "Exists", "", ""), false);
        check(Toleration { value: Some("v".into()), key: Some("k".into()), ..Default::default() }, true);
    }
}
