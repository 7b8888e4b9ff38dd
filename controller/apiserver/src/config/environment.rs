//! Injectable clock and random number source of the API server.
//!
//! A simulation supplies its own, which makes runs reproducible: the same requests in the same order produce identical
//! objects, including UIDs. Cryptographic secrets do not use this source.

use jiff::Timestamp;
use std::fmt;
use std::sync::Arc;

/// A wall clock.
pub trait Clock: Send + Sync {
    fn now(&self) -> Timestamp;
}

/// A source of random numbers.
pub trait Entropy: Send + Sync {
    /// A uniformly distributed number.
    fn next(&self) -> u64;
}

/// A server's clock and random number source. Defaults to the system's.
#[derive(Clone)]
pub struct Environment {
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
}

/// The system clock and random number generator.
struct System;

impl Clock for System {
    fn now(&self) -> Timestamp {
        Timestamp::now()
    }
}

impl Entropy for System {
    fn next(&self) -> u64 {
        rand::random()
    }
}

impl Default for Environment {
    fn default() -> Self {
        Environment::new(Arc::new(System), Arc::new(System))
    }
}

impl fmt::Debug for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Environment(..)")
    }
}

impl Environment {
    pub fn new(clock: Arc<dyn Clock>, entropy: Arc<dyn Entropy>) -> Environment {
        Environment { clock, entropy }
    }

    pub fn now(&self) -> Timestamp {
        self.clock.now()
    }

    /// A random number.
    pub fn random(&self) -> u64 {
        self.entropy.next()
    }

    /// A random number in `low..=high`, or `low` if `high` is smaller. The ranges are tiny compared to 2^64, so modulo
    /// bias is negligible.
    pub fn between(&self, low: u32, high: u32) -> u32 {
        let Some(span) = high.checked_sub(low) else { return low };
        // The remainder is below 2^32, and the sum is at most `high`.
        low + u32::try_from(self.random() % (u64::from(span) + 1)).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct FixedEntropy(u64);

    impl Entropy for FixedEntropy {
        fn next(&self) -> u64 {
            self.0
        }
    }

    #[test]
    fn between_stays_within_bounds() {
        for (value, (low, high), expected) in [
            (0, (30000, 32767), 30000),
            (2767, (30000, 32767), 32767),
            (2768, (30000, 32767), 30000),
            (u64::MAX, (0, u32::MAX), u32::MAX),
            (5, (7, 7), 7),
            (5, (7, 6), 7),
        ] {
            let environment = Environment::new(Arc::new(System), Arc::new(FixedEntropy(value)));
            assert_eq!(environment.between(low, high), expected, "{value} in {low}..={high}");
        }
    }
}
