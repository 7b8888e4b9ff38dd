//! Records on a workload why Skiff changed its pod template.

use skiff_json::Value;
pub use skiff_objects::state_annotations::ROLLOUT_CAUSE as ANNOTATION;
use skiff_types::meta;

/// The start of the text of a rollback.
pub const ROLLED_BACK: &str = "rolled back";
const CHARS_MAX: usize = 300;

pub(super) fn shorten(text: &str) -> String {
    text.chars().take(CHARS_MAX).collect()
}

/// Describes the workload's next generation.
pub(super) fn set(workload: &mut Value, text: &str) {
    let text = shorten(text);
    let value = format!("{}: {text}", meta::generation(workload) + 1);
    ANNOTATION.set(workload, &value);

    // COMPAT(0.3): those CLIs would take the rollback for a success. The workload differs from its manifest anyway.
    if is_rollback(&text) {
        meta::set_annotation(workload, ANNOTATION.legacy_key, &value);
    }
}

/// Whether a cause is a rollback. Released servers store only the text, so this is the one place that reads it.
pub fn is_rollback(text: &str) -> bool {
    text.starts_with(ROLLED_BACK)
}

/// The annotation's text, if it describes a generation after `known`, up to `current`.
pub fn between(annotation: &str, known: i64, current: i64) -> Option<&str> {
    let (generation, text) = annotation.split_once(": ")?;
    let generation: i64 = generation.parse().ok()?;
    (known < generation && generation <= current).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn only_a_rollback_is_also_under_the_legacy_key() {
        let mut workload = json!({"metadata": {"generation": 1}});

        set(&mut workload, "rolled back to revision 1");
        assert_eq!(meta::annotation(&workload, ANNOTATION.legacy_key), Some("2: rolled back to revision 1"));

        set(&mut workload, "secret/s changed");
        assert_eq!(workload["metadata"]["annotations"], json!({ANNOTATION.key: "2: secret/s changed"}));
    }
}
