//! What an autoscaler remembers from one look to the next: what was recommended, and by how much it has scaled. It stands in an annotation of its own, so that another leader
//! goes on where the last one was.
//!
//! Nothing recommended is remembered as long as it comes to what there is, within the autoscaler's bounds: an idle workload's autoscaler is not written.

use super::behavior::{self, Way};
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscalerSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};

pub const ANNOTATION: &str = "skiff.dev/autoscaler";

/// Times are Unix seconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Memory {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub recommended: Vec<(i64, i32)>,
    /// By how many pods: fewer are negative.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub scaled: Vec<(i64, i32)>,
}

impl Memory {
    /// One that cannot be read is forgotten.
    pub fn of(metadata: &ObjectMeta) -> Memory {
        let text = metadata.annotations.as_ref().and_then(|all| all.get(ANNOTATION));
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    /// As the annotation has it; None for nothing.
    pub fn text(&self) -> Option<String> {
        (*self != Memory::default()).then(|| serde_json::to_string(self).unwrap_or_default())
    }

    pub fn scaled(&mut self, now: Timestamp, by: i32) {
        self.scaled.push((now.as_second(), by));
    }

    /// By how many pods it changed in the last `seconds`.
    pub fn change_within(&self, seconds: i32, now: Timestamp) -> i32 {
        let since = now.as_second() - i64::from(seconds);
        self.scaled.iter().filter(|(at, _)| *at > since).fold(0, |sum: i32, (_, by)| sum.saturating_add(*by))
    }

    /// Drops what nobody will ask for; `replicas` is what there will be.
    pub fn forget(&mut self, spec: &HorizontalPodAutoscalerSpec, now: Timestamp, replicas: i32) {
        let ways = [Way::Up, Way::Down];
        let window = ways.iter().map(|way| i64::from(behavior::window(spec, *way))).max().unwrap_or(0);
        let policies = ways.iter().flat_map(|way| behavior::policies(spec, *way));
        let period = policies.map(|policy| i64::from(policy.period_seconds)).max().unwrap_or(0);
        self.scaled.retain(|(at, _)| *at > now.as_second() - period);
        self.recommended.retain(|(at, _)| *at > now.as_second() - window);
        let all = std::mem::take(&mut self.recommended);
        // Later ones that are as high and as low say the same for longer.
        let is_outdone = |n: usize| {
            let later = || all[n + 1..].iter().map(|(_, r)| *r);
            later().any(|r| r >= all[n].1) && later().any(|r| r <= all[n].1)
        };
        self.recommended = (0..all.len()).filter(|n| !is_outdone(*n)).map(|n| all[n]).collect();
        let allowed = |r: i32| r.min(spec.max_replicas).max(spec.min_replicas.unwrap_or(1));
        if self.recommended.iter().all(|(_, r)| allowed(*r) == replicas) {
            self.recommended.clear();
        }
    }
}
