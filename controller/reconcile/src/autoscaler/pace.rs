//! How soon, and by how much at once, the number of pods follows the load.

use super::behavior::{self, Way};
use super::memory::Memory;
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscalerSpec;

pub struct Pace<'a> {
    pub spec: &'a HorizontalPodAutoscalerSpec,
    pub now: Timestamp,
    pub current: i32,
    pub least: i32,
    pub most: i32,
}

/// What became of what the load asks for.
pub struct Settled {
    /// After a look at what was recommended of late.
    pub steady: i32,
    /// What there will be.
    pub wanted: i32,
    pub limit: Option<Limit>,
}

/// What keeps a number from being what is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    Up,
    Down,
    Most,
    Least,
}

impl Pace<'_> {
    /// How many there will be, where the load asks for so many.
    pub fn settle(&self, asked: i32, memory: &mut Memory) -> Settled {
        let steady = self.steady(asked, memory);
        let (wanted, limit) = self.limit(steady, memory);
        Settled { steady, wanted, limit }
    }

    /// The least change that was recommended within the window of its direction.
    fn steady(&self, asked: i32, memory: &mut Memory) -> i32 {
        let now = self.now.as_second();
        if memory.recommended.is_empty() && asked.min(self.most).max(self.least) != self.current {
            // Until now, what there is was right.
            memory.recommended.push((now, self.current));
        }
        let recent = |way| {
            let since = now - i64::from(behavior::window(self.spec, way));
            memory.recommended.iter().filter(move |(at, _)| *at > since).map(|(_, replicas)| *replicas)
        };
        let (up, down) = (recent(Way::Up).fold(asked, i32::min), recent(Way::Down).fold(asked, i32::max));
        memory.recommended.push((now, asked));
        self.current.max(up).min(down)
    }

    /// Within the autoscaler's bounds, and no faster than its policies let it; and what held it back.
    fn limit(&self, wanted: i32, memory: &Memory) -> (i32, Option<Limit>) {
        let current = self.current;
        if wanted > current {
            let fast = self.furthest(Way::Up, memory).max(current);
            let (most, limit) = if self.most > fast { (fast, Limit::Up) } else { (self.most, Limit::Most) };
            if wanted > most { (most, Some(limit)) } else { (wanted, None) }
        } else if wanted < current {
            let fast = self.furthest(Way::Down, memory).min(current);
            let (least, limit) = if self.least < fast { (fast, Limit::Down) } else { (self.least, Limit::Least) };
            if wanted < least { (least, Some(limit)) } else { (wanted, None) }
        } else {
            (wanted, None)
        }
    }

    /// The number to which policies let it go now.
    fn furthest(&self, way: Way, memory: &Memory) -> i32 {
        let policies = behavior::policies(self.spec, way);
        let to = policies.iter().map(|policy| {
            let began = f64::from(self.current.saturating_sub(memory.change_within(policy.period_seconds, self.now)));
            let by = match policy.type_.as_str() {
                "Pods" => f64::from(policy.value),
                _ => began * f64::from(policy.value) / 100.0,
            };
            match way {
                Way::Up => (began + by).ceil() as i32,
                Way::Down => (began - by).trunc().max(0.0) as i32,
            }
        });
        // The largest change is the lowest number on the way down.
        let furthest = match (behavior::select(self.spec, way), way) {
            ("Disabled", _) => None,
            ("Min", Way::Up) | ("Max", Way::Down) => to.min(),
            _ => to.max(),
        };
        furthest.unwrap_or(self.current)
    }
}
