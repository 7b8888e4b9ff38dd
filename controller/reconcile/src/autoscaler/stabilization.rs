//! HPA stabilization windows and scaling rate limits.

use super::behavior::{self, Direction};
use super::history::ScaleHistory;
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscalerSpec;

pub struct Stabilizer<'a> {
    pub spec: &'a HorizontalPodAutoscalerSpec,
    pub now: Timestamp,
    pub current: i32,
    pub min_replicas: i32,
    pub max_replicas: i32,
}

/// A recommendation after stabilization and limits.
pub struct Recommendation {
    /// The count after stabilization.
    pub stabilized: i32,
    /// The final desired count.
    pub desired: i32,
    pub limit: Option<Limit>,
}

/// The limit that capped the desired count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    Up,
    Down,
    MaxReplicas,
    MinReplicas,
}

impl Stabilizer<'_> {
    /// Stabilizes and limits the replica count that the metrics propose.
    pub fn settle(&self, proposed: i32, history: &mut ScaleHistory) -> Recommendation {
        let stabilized = self.stabilized(proposed, history);
        let (desired, limit) = self.limit(stabilized, history);
        Recommendation { stabilized, desired, limit }
    }

    /// The smallest change recommended within the stabilization window of its direction.
    fn stabilized(&self, proposed: i32, history: &mut ScaleHistory) -> i32 {
        let now = self.now.as_second();
        if history.recommended.is_empty() && proposed.min(self.max_replicas).max(self.min_replicas) != self.current {
            // The current count was the recommendation until now.
            history.recommended.push((now, self.current));
        }

        let recent = |direction| {
            let since = now - i64::from(behavior::window(self.spec, direction));
            history.recommended.iter().filter(move |(time, _)| *time > since).map(|(_, replicas)| *replicas)
        };
        let up = recent(Direction::Up).fold(proposed, i32::min);
        let down = recent(Direction::Down).fold(proposed, i32::max);

        history.recommended.push((now, proposed));
        self.current.max(up).min(down)
    }

    /// Applies the HPA's bounds and rate policies. Also returns the limit that applied.
    fn limit(&self, desired: i32, history: &ScaleHistory) -> (i32, Option<Limit>) {
        let current = self.current;
        if desired > current {
            let rate_limit = self.furthest(Direction::Up, history).max(current);
            let (upper_bound, limit) = if self.max_replicas > rate_limit {
                (rate_limit, Limit::Up)
            } else {
                (self.max_replicas, Limit::MaxReplicas)
            };
            if desired > upper_bound { (upper_bound, Some(limit)) } else { (desired, None) }
        } else if desired < current {
            let rate_limit = self.furthest(Direction::Down, history).min(current);
            let (lower_bound, limit) = if self.min_replicas < rate_limit {
                (rate_limit, Limit::Down)
            } else {
                (self.min_replicas, Limit::MinReplicas)
            };
            if desired < lower_bound { (lower_bound, Some(limit)) } else { (desired, None) }
        } else {
            (desired, None)
        }
    }

    /// The furthest replica count that the policies allow now.
    fn furthest(&self, direction: Direction, history: &ScaleHistory) -> i32 {
        let policies = behavior::policies(self.spec, direction);
        let limits = policies.iter().map(|policy| {
            let period_start =
                f64::from(self.current.saturating_sub(history.change_within(policy.period_seconds, self.now)));
            let step = match policy.type_.as_str() {
                "Pods" => f64::from(policy.value),
                _ => period_start * f64::from(policy.value) / 100.0,
            };
            match direction {
                Direction::Up => (period_start + step).ceil() as i32,
                Direction::Down => (period_start - step).trunc().max(0.0) as i32,
            }
        });

        // When scaling down, the largest change is the lowest count.
        let furthest = match (behavior::select(self.spec, direction), direction) {
            ("Disabled", _) => None,
            ("Min", Direction::Up) | ("Max", Direction::Down) => limits.min(),
            _ => limits.max(),
        };
        furthest.unwrap_or(self.current)
    }
}
