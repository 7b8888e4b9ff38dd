//! Soft eviction thresholds: the node reports pressure immediately, but evicts only after a grace period and lets the
//! pod terminate gracefully.

use crate::pressure::signals::Signal;
use crate::pressure::thresholds::{Shortage, Thresholds};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// A value of `--eviction-soft-grace-period` that cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{entry:?} is not SIGNAL=DURATION, as in memory.available=90s")]
pub struct InvalidGracePeriods {
    /// The first invalid entry of the list.
    pub entry: String,
}

#[derive(Debug, Clone, PartialEq)]
pub struct SoftEviction {
    pub thresholds: Thresholds,
    pub periods: GracePeriods,
    /// The maximum termination grace period for a soft eviction.
    pub pod_grace_seconds: u64,
}

/// How long each threshold must be exceeded: `memory.available=1m30s`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GracePeriods(BTreeMap<Signal, Duration>);

/// Since when each threshold has been continuously exceeded.
#[derive(Debug, Default)]
pub struct ShortageTimers(BTreeMap<Signal, u64>);

impl Default for SoftEviction {
    fn default() -> SoftEviction {
        SoftEviction { thresholds: Thresholds::none(), periods: GracePeriods::default(), pod_grace_seconds: 0 }
    }
}

impl SoftEviction {
    /// Returns a signal that has a threshold but no grace period.
    pub fn without_period(&self) -> Option<&'static str> {
        self.thresholds
            .texts()
            .map(|(name, _)| name)
            .find(|name| self.periods.0.keys().all(|signal| signal.name() != *name))
    }
}

impl ShortageTimers {
    /// Returns the current shortages that have outlasted their grace period.
    pub fn update(&mut self, shortages: &[Shortage], periods: &GracePeriods, now_ms: u64) -> Vec<Signal> {
        let short_since_ms = |signal: Signal| self.0.get(&signal).copied().unwrap_or(now_ms);
        self.0 = shortages.iter().map(|shortage| (shortage.signal, short_since_ms(shortage.signal))).collect();

        let shortage_duration =
            |signal| self.0.get(signal).map(|since_ms| Duration::from_millis(now_ms.saturating_sub(*since_ms)));
        periods
            .0
            .iter()
            .filter(|(signal, period)| shortage_duration(*signal) >= Some(**period))
            .map(|(signal, _)| *signal)
            .collect()
    }
}

impl fmt::Display for GracePeriods {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts: Vec<_> =
            self.0.iter().map(|(signal, period)| format!("{}={}ms", signal.name(), period.as_millis())).collect();
        f.write_str(&parts.join(","))
    }
}

impl FromStr for GracePeriods {
    type Err = InvalidGracePeriods;

    fn from_str(text: &str) -> Result<GracePeriods, InvalidGracePeriods> {
        let parse_entry = |part: &str| {
            let (name, period) = part.split_once('=')?;
            let signal = Signal::ALL.into_iter().find(|signal| signal.name() == name)?;
            Some((signal, skiff_types::duration::parse(period).ok()?))
        };
        let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
        let periods = parts.map(|part| parse_entry(part).ok_or_else(|| InvalidGracePeriods { entry: part.into() }));
        periods.collect::<Result<_, _>>().map(GracePeriods)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_resets_grace_period() {
        let mut timers = ShortageTimers::default();
        let periods = "memory.available=1m30s".parse().unwrap();

        for (second, is_short, expected) in [
            (0, true, false),
            (80, false, false),
            (100, true, false),
            (189, true, false),
            (190, true, true),
            (191, false, false),
        ] {
            let shortage = is_short.then_some(Shortage { signal: Signal::Memory, threshold: 2, available: 1 });
            assert_eq!(
                timers.update(shortage.as_slice(), &periods, second * 1000) == [Signal::Memory],
                expected,
                "{second}"
            );
        }
    }
}
