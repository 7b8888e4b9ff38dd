//! Limits on the estimated cost of a CRD's CEL rules.

use crate::common::check::{Errors, Path};
use crate::field_error::FieldError;

/// Cost limit for one expression, in units (upstream `StaticEstimatedCostLimit`).
pub(super) const RULE_UNITS_MAX: u64 = 10_000_000;
/// Total cost limit for a schema's rules (upstream `StaticEstimatedCRDCostLimit`).
const TOTAL_UNITS_MAX: u64 = 100_000_000;
/// Number of rules reported when the total is over the limit.
const REPORTED_RULES_MAX: usize = 4;

/// The total cost and its largest contributors.
#[derive(Default)]
pub(super) struct CostTotal {
    units: u64,
    most_expensive: Vec<(u64, Path)>,
}

impl CostTotal {
    pub fn add(&mut self, path: Path, cost: u64) {
        self.units = self.units.saturating_add(cost);
        if cost >= TOTAL_UNITS_MAX / 100 {
            self.most_expensive.push((cost, path));
            self.most_expensive.sort_by_key(|(cost, _)| std::cmp::Reverse(*cost));
            self.most_expensive.truncate(REPORTED_RULES_MAX);
        }
    }

    /// The errors to report if the total exceeds the limit.
    pub fn errors(self, schema: &Path) -> Errors {
        let subject = "the estimated cost of all the schema's rules";
        let Some(message) = exceeds(subject, self.units, TOTAL_UNITS_MAX) else { return Vec::new() };
        let detail = "is among the most expensive rules of a schema that exceeds its cost limit";
        let contributors = self.most_expensive.into_iter().map(|(_, path)| FieldError::forbidden(path, detail));
        contributors.chain([FieldError::forbidden(schema, message)]).collect()
    }
}

/// The error message if `cost` exceeds `limit`.
pub(super) fn exceeds(subject: &str, cost: u64, limit: u64) -> Option<String> {
    #[expect(clippy::cast_precision_loss, reason = "the factor is shown with few decimal places")]
    let factor = cost as f64 / limit as f64;
    let factor = match factor {
        _ if cost <= limit => return None,
        factor if factor > 100.0 => "more than 100x".to_string(),
        factor if factor < 1.5 => format!("{factor:.6}x"),
        factor => format!("{factor:.1}x"),
    };
    let advice = "limit its inputs with maxItems, maxProperties and maxLength, or simplify it";
    Some(format!("{subject} is {factor} the limit; {advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_factor_over_budget() {
        let check = |cost: u64, expected: Option<&str>| {
            let errors = exceeds("it", cost, 10);
            assert_eq!(errors.as_ref().map(|errors| errors.split(';').next().unwrap_or_default()), expected, "{cost}");
        };

        check(10, None);
        check(12, Some("it is 1.200000x the limit"));
        check(25, Some("it is 2.5x the limit"));
        check(u64::MAX, Some("it is more than 100x the limit"));
    }
}
