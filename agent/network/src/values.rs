//! Sets of values of one packet field, and the nftables expressions that match them.

use crate::intervals::{Interval, merged, without};
use skiff_netlink::nft::{Batch, Expr, Family, Load, REG_1};
use skiff_netlink::{Cidr, octets};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Values {
    /// The field's size, from 1 to 16.
    bytes: usize,
    /// Sorted, and not adjacent.
    intervals: Vec<Interval>,
}

/// Reads a number in network byte order.
pub fn number(bytes: &[u8]) -> u128 {
    bytes.iter().fold(0, |number, byte| number << 8 | u128::from(*byte))
}

/// The largest number of this size.
pub fn largest(bytes: usize) -> u128 {
    number(&vec![0xff; bytes])
}

impl Values {
    pub fn new(bytes: usize, intervals: impl IntoIterator<Item = Interval>) -> Values {
        Values { bytes, intervals: merged(intervals.into_iter().collect()) }
    }

    /// The addresses in those of `ranges` that belong to the family.
    pub fn addresses(family: Family, ranges: impl IntoIterator<Item = Cidr>) -> Values {
        let ranges = ranges.into_iter().filter(|range| family.has(range.base()));
        let intervals = ranges.map(|range| (number(&octets(range.base())), number(&octets(range.last()))));
        Values::new(family.address().1 as usize, intervals)
    }

    pub fn intervals(&self) -> &[Interval] {
        &self.intervals
    }

    pub fn inverted_if(self, is_inverted: bool) -> Values {
        if is_inverted { Values::new(self.bytes, without((0, largest(self.bytes)), self.intervals)) } else { self }
    }

    pub fn intersection(&self, other: &Values) -> Values {
        let excluded = [self, other].map(|values| values.clone().inverted_if(true).intervals);
        Values::new(self.bytes, excluded.concat()).inverted_if(true)
    }

    pub fn is_empty(&self) -> bool {
        self.intervals.is_empty()
    }

    pub fn contains(&self, value: u128) -> bool {
        self.overlaps_interval((value, value))
    }

    pub fn overlaps(&self, other: &Values) -> bool {
        self.intervals.iter().any(|interval| other.overlaps_interval(*interval))
    }

    fn overlaps_interval(&self, (first, last): Interval) -> bool {
        let index = self.intervals.partition_point(|interval| interval.1 < first);
        self.intervals.get(index).is_some_and(|interval| interval.0 <= last)
    }

    /// Whether it has less than half of all values.
    pub fn is_narrow(&self) -> bool {
        self.intervals.iter().map(|(first, last)| last - first).sum::<u128>() < largest(self.bytes) / 2
    }

    /// Matches these values of `field`, in one rule of `batch`. `key` is the field's nft type.
    pub fn matcher(&self, batch: &mut Batch, field: Load, key: (u32, u32)) -> Vec<Expr> {
        let encode = |value: u128| value.to_be_bytes()[16 - self.bytes..].to_vec();
        let comparison = match self.intervals[..] {
            [(first, last)] if first == last => Expr::Equal(REG_1, encode(first)),
            [(first, last)] => Expr::Between(REG_1, encode(first), encode(last)),
            _ => {
                let ranges: Vec<_> =
                    self.intervals.iter().map(|(first, last)| (encode(*first), encode(*last))).collect();
                Expr::InAnonymous { set: batch.add_anonymous_ranges((key.0, self.bytes as u32), &ranges), from: REG_1 }
            }
        };
        vec![Expr::Load(field, REG_1), comparison]
    }
}
