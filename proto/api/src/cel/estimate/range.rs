//! Minimum and maximum size bounds for CEL cost estimation, with saturating arithmetic.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Range {
    pub min: u64,
    pub max: u64,
}

impl Range {
    pub const UNKNOWN: Range = Range { min: 0, max: u64::MAX };
    pub const ZERO: Range = Range { min: 0, max: 0 };

    pub const fn exactly(size: u64) -> Range {
        Range { min: size, max: size }
    }

    pub const fn up_to(max: u64) -> Range {
        Range { min: 0, max }
    }

    /// The smallest range that covers both.
    pub fn or(self, other: Range) -> Range {
        Range { min: self.min.min(other.min), max: self.max.max(other.max) }
    }

    pub fn plus(self, other: Range) -> Range {
        Range { min: self.min.saturating_add(other.min), max: self.max.saturating_add(other.max) }
    }

    pub fn times(self, other: Range) -> Range {
        Range { min: self.min.saturating_mul(other.min), max: self.max.saturating_mul(other.max) }
    }
}
