//! Sets of completion indexes in the format of a Job's status, such as `0-2,5`.

use std::fmt::{self, Display};

/// Sorted, disjoint, inclusive ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Indexes(Vec<(i32, i32)>);

impl Indexes {
    /// Parses the indexes below `end`. Invalid parts are skipped, because the API has already validated the text.
    pub fn parse(text: &str, end: i32) -> Indexes {
        let range = |part: &str| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let first = first.trim().parse().ok()?;
            let last = last.trim().parse::<i32>().ok()?;
            Some((first, last.min(end.saturating_sub(1)))).filter(|(first, last)| first <= last)
        };

        let mut indexes = Indexes::default();
        for (first, last) in text.split(',').filter_map(range) {
            indexes.insert_range(first, last);
        }
        indexes
    }

    /// The range that contains `index`.
    fn range_of(&self, index: i32) -> Option<(i32, i32)> {
        let position = self.0.partition_point(|(first, _)| *first <= index).checked_sub(1)?;
        self.0.get(position).copied().filter(|(_, last)| index <= *last)
    }

    pub fn contains(&self, index: i32) -> bool {
        self.range_of(index).is_some()
    }

    pub fn insert(&mut self, index: i32) {
        self.insert_range(index, index);
    }

    fn insert_range(&mut self, mut first: i32, mut last: i32) {
        let touches = |(from, to): (i32, i32)| from <= last.saturating_add(1) && first <= to.saturating_add(1);
        let (merged, mut ranges): (Vec<_>, Vec<_>) = self.0.iter().copied().partition(|range| touches(*range));
        for (from, to) in merged {
            first = first.min(from);
            last = last.max(to);
        }
        ranges.insert(ranges.partition_point(|(from, _)| *from < first), (first, last));
        self.0 = ranges;
    }

    pub fn len(&self) -> i32 {
        self.0.iter().map(|(first, last)| last - first + 1).fold(0, i32::saturating_add)
    }

    /// The size of the intersection.
    pub fn common(&self, other: &Indexes) -> i32 {
        let overlap = |left: (i32, i32), right: (i32, i32)| (left.1.min(right.1) - left.0.max(right.0) + 1).max(0);
        self.0
            .iter()
            .flat_map(|left| other.0.iter().map(move |right| overlap(*left, *right)))
            .fold(0, i32::saturating_add)
    }

    /// The indexes in `0..end` that are in neither set.
    pub fn missing<'a>(&'a self, other: &'a Indexes, end: i32) -> impl Iterator<Item = i32> + 'a {
        let mut next = 0;
        std::iter::from_fn(move || {
            while let Some((_, last)) = self.range_of(next).or_else(|| other.range_of(next)) {
                next = last.checked_add(1)?;
            }
            let index = next;
            next = next.checked_add(1)?;
            (index < end).then_some(index)
        })
    }
}

impl Display for Indexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, (first, last)) in self.0.iter().enumerate() {
            let comma = if position > 0 { "," } else { "" };
            match last - first {
                0 => write!(f, "{comma}{first}")?,
                1 => write!(f, "{comma}{first},{last}")?,
                _ => write!(f, "{comma}{first}-{last}")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_merges_ranges() {
        let check = |text: &str, inserted: &[i32], expected: &str| {
            let mut indexes = Indexes::parse(text, 100);
            inserted.iter().for_each(|index| indexes.insert(*index));
            assert_eq!(indexes.to_string(), expected, "{text} and {inserted:?}");
            assert_eq!(Indexes::parse(expected, 100), indexes, "{expected}");
        };

        check("", &[], "");
        check("", &[3, 1], "1,3");
        check("1,3", &[2], "1-3");
        check("0-2,5", &[4, 3], "0-5");
        check("0,1", &[], "0,1");
        check("90-200,x", &[], "90-99");
    }

    #[test]
    fn finds_gaps_without_iterating_indexes() {
        let done = Indexes::parse("0-1999999998", i32::MAX);
        let failed = Indexes::parse("2000000000", i32::MAX);
        assert_eq!(done.missing(&failed, i32::MAX).take(2).collect::<Vec<_>>(), [1_999_999_999, 2_000_000_001]);
        assert_eq!(done.missing(&failed, 5).next(), None);
        assert_eq!((done.len(), done.common(&Indexes::parse("5-7", 100))), (1_999_999_999, 3));
    }
}
