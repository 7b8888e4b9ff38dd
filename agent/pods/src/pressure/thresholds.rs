//! Eviction thresholds, in the kubelet's format: `memory.available<100Mi,nodefs.available<10%`.

use crate::pressure::signals::{Signal, SignalReadings};
use skiff_types::quantity::{Format, Quantity, QuantityError};
use std::fmt;
use std::str::FromStr;

/// A value of `--eviction-hard` or `--eviction-soft` that cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidThresholds {
    #[error("{0:?} is not SIGNAL<AMOUNT, as in memory.available<100Mi")]
    Syntax(String),
    #[error("{name:?} is not a signal; use one of {}", Signal::ALL.map(Signal::name).join(", "))]
    UnknownSignal { name: String },
    #[error("{0} is specified twice")]
    Duplicate(String),
    #[error("{bound:?} is not a valid threshold for {signal}: {cause}")]
    Bound { signal: String, bound: String, cause: InvalidBound },
}

/// Why the amount of one threshold is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidBound {
    #[error("{0}")]
    Quantity(QuantityError),
    #[error("it must be more than 0")]
    NotPositive,
    #[error("a percentage must be from 0% to 100%")]
    Percentage,
}

/// Thresholds by signal. Signals without one are ignored.
#[derive(Debug, Clone, PartialEq)]
pub struct Thresholds(Vec<(Signal, Bound)>);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Bound {
    Amount(Quantity),
    /// A percentage of the capacity.
    Percent(f64),
}

/// A signal that is below its threshold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shortage {
    pub signal: Signal,
    pub threshold: u64,
    pub available: u64,
}

/// The kubelet's defaults, with two changes. Disk thresholds are 5%, because pods run well on a disk that other
/// software has filled to 90%. PIDs have a threshold, because a node that cannot fork is unusable.
impl Default for Thresholds {
    fn default() -> Thresholds {
        Thresholds(vec![
            (Signal::Memory, Bound::Amount(Quantity::from_units(100 << 20, Format::Binary))),
            (Signal::NodeFs, Bound::Percent(5.0)),
            (Signal::NodeFsInodes, Bound::Percent(5.0)),
            (Signal::ImageFs, Bound::Percent(5.0)),
            (Signal::ImageFsInodes, Bound::Percent(5.0)),
            (Signal::Pids, Bound::Percent(10.0)),
        ])
    }
}

impl Thresholds {
    /// No thresholds.
    pub fn none() -> Thresholds {
        Thresholds(Vec::new())
    }

    /// The signals below their thresholds, most urgent first.
    pub fn shortages(&self, readings: &SignalReadings) -> Vec<Shortage> {
        let mut shortages: Vec<_> =
            self.0.iter().filter_map(|(signal, bound)| bound.shortage(*signal, readings)).collect();
        shortages.sort_by_key(|shortage| shortage.signal);
        shortages
    }

    /// The threshold amount for a signal, or 0 if it has none.
    pub fn threshold(&self, signal: Signal, capacity: u64) -> u64 {
        self.0.iter().find(|(other, _)| *other == signal).map_or(0, |(_, bound)| bound.of(capacity))
    }

    /// These thresholds, followed by those in `others` whose signal passes `is_included`.
    pub fn and(&self, others: &Thresholds, is_included: impl Fn(Signal) -> bool) -> Thresholds {
        Thresholds(self.0.iter().chain(others.0.iter().filter(|(signal, _)| is_included(*signal))).copied().collect())
    }

    /// The thresholds as text, by signal name.
    pub fn texts(&self) -> impl Iterator<Item = (&'static str, String)> {
        self.0.iter().map(|(signal, bound)| (signal.name(), bound.to_string()))
    }
}

impl Bound {
    fn shortage(self, signal: Signal, readings: &SignalReadings) -> Option<Shortage> {
        let amount = readings.amounts.get(&signal)?;
        let threshold = self.of(amount.capacity);
        (amount.available < threshold).then_some(Shortage { signal, threshold, available: amount.available })
    }

    fn of(self, capacity: u64) -> u64 {
        match self {
            Bound::Amount(quantity) => u64::try_from(quantity.value()).unwrap_or(0),
            Bound::Percent(percent) => (capacity as f64 * percent / 100.0) as u64,
        }
    }

    /// As in the kubelet, 0% and 100% disable the threshold and yield `None`.
    fn parse(text: &str) -> Result<Option<Bound>, InvalidBound> {
        let Some(percentage) = text.strip_suffix('%') else {
            let amount = Quantity::parse(text).map_err(InvalidBound::Quantity)?;
            return if amount.value() > 0 { Ok(Some(Bound::Amount(amount))) } else { Err(InvalidBound::NotPositive) };
        };
        match percentage.parse::<f64>() {
            Ok(0.0 | 100.0) => Ok(None),
            Ok(percent) if (0.0..100.0).contains(&percent) => Ok(Some(Bound::Percent(percent))),
            _ => Err(InvalidBound::Percentage),
        }
    }
}

impl fmt::Display for Bound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Bound::Amount(quantity) => quantity.fmt(f),
            Bound::Percent(percent) => write!(f, "{percent}%"),
        }
    }
}

impl fmt::Display for Thresholds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts: Vec<_> = self.texts().map(|(signal, bound)| format!("{signal}<{bound}")).collect();
        f.write_str(&parts.join(","))
    }
}

impl FromStr for Thresholds {
    type Err = InvalidThresholds;

    fn from_str(text: &str) -> Result<Thresholds, InvalidThresholds> {
        let mut thresholds = Vec::new();
        let mut seen_signals = Vec::new();
        for part in text.split(',').map(str::trim).filter(|_| !text.trim().is_empty()) {
            let (name, bound) = part.split_once('<').ok_or_else(|| InvalidThresholds::Syntax(part.into()))?;
            let signal = Signal::ALL.into_iter().find(|signal| signal.name() == name);
            let signal = signal.ok_or_else(|| InvalidThresholds::UnknownSignal { name: name.into() })?;
            if seen_signals.contains(&signal) {
                return Err(InvalidThresholds::Duplicate(name.into()));
            }
            seen_signals.push(signal);

            let bound = Bound::parse(bound).map_err(|cause| InvalidThresholds::Bound {
                signal: name.into(),
                bound: bound.into(),
                cause,
            })?;
            thresholds.extend(bound.map(|bound| (signal, bound)));
        }
        Ok(Thresholds(thresholds))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pressure::signals::Amount;

    #[test]
    fn parses_and_formats() {
        let check = |text: &str, expected: Result<&str, &str>| match (text.parse::<Thresholds>(), expected) {
            (Ok(parsed), Ok(expected)) => assert_eq!(parsed.to_string(), expected, "{text}"),
            (Err(error), Err(expected)) => assert!(error.to_string().contains(expected), "{text}: {error}"),
            (parsed, _) => panic!("{text}: {parsed:?}"),
        };

        check("", Ok(""));
        check("memory.available<1Gi", Ok("memory.available<1Gi"));
        check("memory.available<0.5Gi, nodefs.inodesFree<7.5%", Ok("memory.available<512Mi,nodefs.inodesFree<7.5%"));
        check("nodefs.available<0%,imagefs.available<100%", Ok(""));

        let default = Thresholds::default();
        assert_eq!(default.to_string().parse(), Ok(default));
        check("memory.available", Err("is not SIGNAL<AMOUNT"));
        check("memory.available=1Gi", Err("is not SIGNAL<AMOUNT"));
        check("memory.available<1Gi,", Err("\"\" is not SIGNAL<AMOUNT"));
        check("memory.free<1Gi", Err("\"memory.free\" is not a signal; use one of memory.available, nodefs.available"));
        check("memory.available<1Gi,memory.available<2Gi", Err("memory.available is specified twice"));
        check("memory.available<1Go", Err("\"1Go\" is not a valid threshold for memory.available: "));
        check("memory.available<-1Gi", Err("more than 0"));
        check("nodefs.available<101%", Err("from 0% to 100%"));
        check("nodefs.available<-1%", Err("from 0% to 100%"));
        check("nodefs.available<NaN%", Err("from 0% to 100%"));
    }

    #[test]
    fn detects_shortages() {
        for (signal, available, capacity, threshold) in [
            (Signal::Memory, 100 << 20, 1 << 40, None),
            (Signal::Memory, (100 << 20) - 1, 1 << 40, Some(100 << 20)),
            (Signal::NodeFs, 5, 100, None),
            (Signal::NodeFs, 4, 100, Some(5)),
            (Signal::ImageFs, 4, 100, Some(5)),
            (Signal::NodeFsInodes, 5, 100, None),
            (Signal::ImageFsInodes, 4, 100, Some(5)),
            (Signal::Pids, 3000, 32_768, Some(3276)),
        ] {
            let observed = SignalReadings {
                amounts: [(signal, Amount { available, capacity })].into(),
                ..SignalReadings::default()
            };
            let expected: Vec<_> =
                threshold.map(|threshold| Shortage { signal, threshold, available }).into_iter().collect();

            assert_eq!(Thresholds::default().shortages(&observed), expected, "{signal:?} {available} of {capacity}");
            assert_eq!(Thresholds::none().shortages(&observed), []);
        }
    }
}
