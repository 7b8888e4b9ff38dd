//! An HPA's `behavior` settings and their defaults.

use k8s_openapi::api::autoscaling::v2::{HPAScalingPolicy, HPAScalingRules, HorizontalPodAutoscalerSpec};
use skiff_types::quantity::Quantity;

/// The default policy period, in seconds.
const PERIOD: i32 = 15;
/// The default tolerance: smaller deviations from the target cause no scaling.
const TOLERANCE: f64 = 0.1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Up,
    Down,
}

fn rules(spec: &HorizontalPodAutoscalerSpec, direction: Direction) -> Option<&HPAScalingRules> {
    let behavior = spec.behavior.as_ref()?;
    match direction {
        Direction::Up => behavior.scale_up.as_ref(),
        Direction::Down => behavior.scale_down.as_ref(),
    }
}

/// The stabilization window in seconds. The default is 0 for scaling up and 300 for scaling down.
pub fn window(spec: &HorizontalPodAutoscalerSpec, direction: Direction) -> i32 {
    let configured = rules(spec, direction).and_then(|rules| rules.stabilization_window_seconds);
    configured.unwrap_or(if direction == Direction::Up { 0 } else { 300 })
}

/// The scaling policies. The default allows 100% per period, and at least four pods when scaling up.
pub fn policies(spec: &HorizontalPodAutoscalerSpec, direction: Direction) -> Vec<HPAScalingPolicy> {
    let policy = |kind: &str, value| HPAScalingPolicy { type_: kind.into(), value, period_seconds: PERIOD };
    rules(spec, direction).and_then(|rules| rules.policies.clone()).unwrap_or_else(|| match direction {
        Direction::Up => vec![policy("Pods", 4), policy("Percent", 100)],
        Direction::Down => vec![policy("Percent", 100)],
    })
}

/// The `selectPolicy`: `Max`, `Min` or `Disabled`.
pub fn select(spec: &HorizontalPodAutoscalerSpec, direction: Direction) -> &str {
    rules(spec, direction).and_then(|rules| rules.select_policy.as_deref()).unwrap_or("Max")
}

/// The tolerated deviation, as a fraction of the target.
pub fn tolerance(spec: &HorizontalPodAutoscalerSpec, direction: Direction) -> f64 {
    let configured = rules(spec, direction).and_then(|rules| Quantity::parse(&rules.tolerance.as_ref()?.0).ok());
    configured.map_or(TOLERANCE, |tolerance| tolerance.milli_value() as f64 / 1000.0)
}
