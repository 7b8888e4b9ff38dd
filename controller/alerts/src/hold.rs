//! Measures how long each fault has lasted on this server's monotonic clock. Every server does so, which lets a new
//! leader alert without starting again.

use crate::topic::{Fault, Topic};
use skiff_health::Severity;
use std::collections::BTreeMap;
use std::time::Duration;

/// Five periods of 5 s between reports, less their jitter. A network cut of 8 s leaves problems for about 15 s.
const HOLD: Duration = Duration::from_secs(24);
/// A fault of this age joins a digest that is due.
const DIGEST_HOLD: Duration = Duration::from_secs(17);
/// A fault that never lasts for [`HOLD`] is due once its episodes add up to this.
const INTERMITTENT_HOLD: Duration = Duration::from_secs(90);
/// A longer pause between episodes starts the sum again.
const PAUSE_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Default)]
pub struct Age {
    lasted: Duration,
    lasted_critical: Duration,
    /// The sum of the recent episodes.
    total: Duration,
    /// `None` while the fault is present.
    paused: Option<Duration>,
    is_critical: bool,
}

impl Age {
    pub fn is_due(self) -> bool {
        self.lasted >= HOLD || self.total >= INTERMITTENT_HOLD
    }

    pub fn is_nearly_due(self) -> bool {
        self.is_due() || self.lasted >= DIGEST_HOLD
    }

    pub fn is_due_as_critical(self) -> bool {
        self.lasted_critical >= HOLD
    }
}

#[derive(Default)]
pub struct Ages(BTreeMap<Topic, Age>);

impl Ages {
    /// `step` is the time since the last report. It counts for the faults that are in both reports.
    pub fn advance(&mut self, faults: &[Fault<'_>], step: Duration) {
        let mut present = BTreeMap::<&Topic, bool>::new();
        for fault in faults {
            *present.entry(&fault.topic).or_default() |= fault.problem.severity == Severity::Critical;
        }

        self.0.retain(|topic, age| {
            if !present.contains_key(topic) {
                // A long episode had its own message, and must not make a short one due.
                let total = if age.lasted >= HOLD { Duration::ZERO } else { age.total };
                *age = Age { total, paused: Some(age.paused.unwrap_or_default() + step), ..Age::default() };
            }
            age.paused.is_none_or(|paused| paused <= PAUSE_MAX)
        });

        for (topic, is_critical) in present {
            let age = self.0.entry(topic.clone()).or_insert(Age { paused: Some(Duration::ZERO), ..Age::default() });
            if age.paused.take().is_none() {
                age.lasted += step;
                age.total += step;
            }

            age.lasted_critical =
                if is_critical && age.is_critical { age.lasted_critical + step } else { Duration::ZERO };
            age.is_critical = is_critical;
        }
    }

    pub fn of(&self, fault: &Fault<'_>) -> Age {
        self.0.get(&fault.topic).copied().unwrap_or_default()
    }
}
