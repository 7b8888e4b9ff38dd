//! Records on a workload why Skiff changed its pod template.

use skiff_json::Value;
use skiff_types::meta;
pub use skiff_types::state_annotations::ROLLOUT_CAUSE as ANNOTATION;

/// The start of the text of a rollback.
pub const ROLLED_BACK: &str = "rolled back";
const CHARS_MAX: usize = 300;

/// Describes the workload's next generation.
pub(super) fn set(workload: &mut Value, text: &str) {
    let text: String = text.chars().take(CHARS_MAX).collect();
    let value = format!("{}: {text}", meta::generation(workload) + 1);
    ANNOTATION.set(workload, &value);
}

/// The annotation's text, if it describes a generation after `known`, up to `current`.
pub fn between(annotation: &str, known: i64, current: i64) -> Option<&str> {
    let (generation, text) = annotation.split_once(": ")?;
    let generation: i64 = generation.parse().ok()?;
    (known < generation && generation <= current).then_some(text)
}
