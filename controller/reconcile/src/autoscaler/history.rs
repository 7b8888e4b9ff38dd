//! An HPA's recent recommendations and scale events. They are stored in an annotation, so they survive a leader change.
//!
//! Recommendations are not stored while they equal the current replica count within the HPA's bounds, so an idle HPA
//! causes no writes.

use super::behavior::{self, Direction};
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscalerSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};
use skiff_objects::state_annotations::SCALE_HISTORY;

/// Times are Unix seconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ScaleHistory {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub recommended: Vec<(i64, i32)>,
    /// Replica deltas, negative for scaling down.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub scaled: Vec<(i64, i32)>,
}

impl ScaleHistory {
    /// An invalid annotation is ignored.
    pub fn of(metadata: &ObjectMeta) -> ScaleHistory {
        SCALE_HISTORY.in_metadata(metadata).and_then(|text| skiff_json::from_str(text).ok()).unwrap_or_default()
    }

    /// The annotation value, or None if the history is empty.
    pub fn text(&self) -> Option<String> {
        (*self != ScaleHistory::default()).then(|| skiff_json::to_string(self).unwrap_or_default())
    }

    pub fn scaled(&mut self, now: Timestamp, delta: i32) {
        self.scaled.push((now.as_second(), delta));
    }

    /// The net replica change in the last `seconds`.
    pub fn change_within(&self, seconds: i32, now: Timestamp) -> i32 {
        let since = now.as_second() - i64::from(seconds);
        self.scaled.iter().filter(|(time, _)| *time > since).fold(0, |sum: i32, (_, delta)| sum.saturating_add(*delta))
    }

    /// Drops entries that can no longer affect a decision. `replicas` is the desired count.
    pub fn prune(&mut self, spec: &HorizontalPodAutoscalerSpec, now: Timestamp, replicas: i32) {
        let directions = [Direction::Up, Direction::Down];
        let window =
            directions.iter().map(|direction| i64::from(behavior::window(spec, *direction))).max().unwrap_or(0);
        let policies = directions.iter().flat_map(|direction| behavior::policies(spec, *direction));
        let period = policies.map(|policy| i64::from(policy.period_seconds)).max().unwrap_or(0);

        self.scaled.retain(|(time, _)| *time > now.as_second() - period);
        self.recommended.retain(|(time, _)| *time > now.as_second() - window);
        let is_from_future =
            |time: i64| Timestamp::from_second(time).is_ok_and(|time| crate::clock::is_from_future(time, now));
        self.scaled.retain(|(time, _)| !is_from_future(*time));
        self.recommended.retain(|(time, _)| !is_from_future(*time));

        let recommendations = std::mem::take(&mut self.recommended);
        // An entry is redundant if later entries bound it from above and below.
        let is_redundant = |index: usize| {
            let later = || recommendations[index + 1..].iter().map(|(_, count)| *count);
            later().any(|count| count >= recommendations[index].1)
                && later().any(|count| count <= recommendations[index].1)
        };
        self.recommended = (0..recommendations.len())
            .filter(|index| !is_redundant(*index))
            .map(|index| recommendations[index])
            .collect();

        let clamp_to_bounds = |count: i32| count.min(spec.max_replicas).max(spec.min_replicas.unwrap_or(1));
        if self.recommended.iter().all(|(_, count)| clamp_to_bounds(*count) == replicas) {
            self.recommended.clear();
        }
    }
}
