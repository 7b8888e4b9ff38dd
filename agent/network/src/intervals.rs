//! Interval set operations for addresses and ports.

use std::net::IpAddr;

/// An inclusive range.
pub type Interval = (u128, u128);

/// Both families share one number space, with IPv4 in the IPv4-mapped range (RFC 4291, 2.5.5.2).
pub const IPV4: Interval = (0xffff_0000_0000, 0xffff_ffff_ffff);

pub fn number(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().to_bits(),
        IpAddr::V6(ip) => ip.to_bits(),
    }
}

/// The IPv4 part of an interval, or the rest.
pub fn of_family(interval: Interval, is_ipv4: bool) -> Vec<Interval> {
    if is_ipv4 { merged(vec![(interval.0.max(IPV4.0), interval.1.min(IPV4.1))]) } else { without(interval, vec![IPV4]) }
}

/// Sorts and merges overlapping or adjacent intervals.
pub fn merged(mut intervals: Vec<Interval>) -> Vec<Interval> {
    intervals.sort_unstable();
    let mut merged: Vec<Interval> = Vec::with_capacity(intervals.len());
    for (first, last) in intervals.into_iter().filter(|(first, last)| first <= last) {
        match merged.last_mut() {
            Some(previous) if first <= previous.1.saturating_add(1) => previous.1 = previous.1.max(last),
            _ => merged.push((first, last)),
        }
    }
    merged
}

/// Subtracts intervals from an interval.
pub fn without(range: Interval, except: Vec<Interval>) -> Vec<Interval> {
    let mut remaining = Vec::new();
    let mut next = Some(range.0);
    for (first, last) in merged(except) {
        let Some(start) = next.filter(|start| *start <= range.1) else { break };
        if first > start {
            remaining.push((start, range.1.min(first - 1)));
        }
        next = last.checked_add(1).map(|after| after.max(start));
    }

    remaining.extend(next.filter(|start| *start <= range.1).map(|start| (start, range.1)));
    remaining
}

#[cfg(test)]
mod tests {
    use super::*;

    const END: u128 = u128::MAX;

    #[test]
    fn merges_adjacent_intervals() {
        let check = |intervals: &[Interval], expected: &[Interval]| {
            assert_eq!(merged(intervals.to_vec()), expected, "{intervals:?}")
        };
        check(&[], &[]);
        check(&[(5, 9), (1, 2), (3, 3)], &[(1, 3), (5, 9)]);
        check(&[(1, 9), (2, 3)], &[(1, 9)]);
        check(&[(0, END), (7, 8)], &[(0, END)]);
        check(&[(9, 1)], &[]);
    }

    #[test]
    fn subtracts_exceptions() {
        let check = |range, except: &[Interval], expected: &[Interval]| {
            assert_eq!(without(range, except.to_vec()), expected, "{range:?} without {except:?}");
        };

        check((10, 20), &[], &[(10, 20)]);
        check((10, 20), &[(12, 13), (15, 15)], &[(10, 11), (14, 14), (16, 20)]);
        check((10, 20), &[(0, 10), (20, 30)], &[(11, 19)]);
        check((10, 20), &[(0, 30)], &[]);
        check((10, 20), &[(0, 5), (25, 30)], &[(10, 20)]);
        check((0, END), &[(5, END)], &[(0, 4)]);
        check((0, END), &[(0, 0)], &[(1, END)]);
    }
}
