//! What the rules of a definition may cost at most, by estimation.

use crate::validate::check::{Errors, Path};
use crate::validate::error::FieldError;

/// What one expression may cost, in units, as upstream (`StaticEstimatedCostLimit`).
pub(super) const RULE_UNITS_MAX: u64 = 10_000_000;
/// What all rules of a schema may cost together (`StaticEstimatedCRDCostLimit`).
const ALL_UNITS_MAX: u64 = 100_000_000;
/// So many rules are named when all together are too dear.
const NAMED_MAX: usize = 4;

/// The costs of all rules, and those that make up most of it.
#[derive(Default)]
pub(super) struct Total {
    units: u64,
    dear: Vec<(u64, Path)>,
}

impl Total {
    pub fn add(&mut self, at: Path, cost: u64) {
        self.units = self.units.saturating_add(cost);
        if cost >= ALL_UNITS_MAX / 100 {
            self.dear.push((cost, at));
            self.dear.sort_by_key(|(cost, _)| std::cmp::Reverse(*cost));
            self.dear.truncate(NAMED_MAX);
        }
    }

    /// What is told when it is too much.
    pub fn told(self, schema: &Path) -> Errors {
        let what = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
        let Some(why) = exceeds(what, self.units, ALL_UNITS_MAX) else { return Vec::new() };
        let part = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
        let parts = self.dear.into_iter().map(|(_, at)| FieldError::forbidden(at, part));
        parts.chain([FieldError::forbidden(schema, why)]).collect()
    }
}

/// The complaint about a cost over a limit.
pub(super) fn exceeds(what: &str, cost: u64, limit: u64) -> Option<String> {
    #[expect(clippy::cast_precision_loss, reason = "it is shown with one digit behind the point")]
    let factor = cost as f64 / limit as f64;
    let factor = match factor {
        _ if cost <= limit => return None,
        factor if factor > 100.0 => "more than 100x".to_string(),
        factor if factor < 1.5 => format!("{factor:.6}x"),
        factor => format!("{factor:.1}x"),
    };
    let advice = "try simplifying the rule, or adding maxItems, maxProperties, and maxLength where arrays, maps, and strings are declared";
    Some(format!("{what} exceeds budget by factor of {factor} ({advice})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_too_dear_is_told_by_its_factor() {
        let check = |cost: u64, expect: Option<&str>| {
            let told = exceeds("it", cost, 10);
            assert_eq!(told.as_ref().map(|told| told.split(" (").next().unwrap_or_default()), expect, "{cost}");
        };
        check(10, None);
        check(12, Some("it exceeds budget by factor of 1.200000x"));
        check(25, Some("it exceeds budget by factor of 2.5x"));
        check(u64::MAX, Some("it exceeds budget by factor of more than 100x"));
    }
}
