//! Keeps the last lines of a merged log, counted in one or more groups.

use crate::record::Line;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::rc::Rc;

/// A line is kept while it is among the last of any of its groups.
pub struct Tail {
    lines_max: usize,
    pushed: u64,
    groups: HashMap<String, VecDeque<(u64, Rc<Line>)>>,
}

impl Tail {
    pub fn new(lines_max: usize) -> Tail {
        Tail { lines_max, pushed: 0, groups: HashMap::new() }
    }

    pub fn push(&mut self, line: Line, groups: impl IntoIterator<Item = String>) {
        let line = Rc::new(line);
        self.pushed += 1;

        for group in groups {
            let lines = self.groups.entry(group).or_default();
            lines.push_back((self.pushed, line.clone()));
            if lines.len() > self.lines_max {
                lines.pop_front();
            }
        }
    }

    /// The kept lines, in their order.
    pub fn into_lines(self) -> impl Iterator<Item = Line> {
        let lines: BTreeMap<_, _> = self.groups.into_values().flatten().collect();
        lines.into_values().map(Rc::unwrap_or_clone)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::line;

    #[test]
    fn keeps_the_last_lines_of_each_group_once() {
        let kept = |lines_max| {
            let mut tail = Tail::new(lines_max);
            for (second, uid) in [(1, "a"), (2, "b"), (3, "b"), (4, "b")] {
                tail.push(line(second, uid, "c"), ["all".into(), uid.into()]);
            }
            tail.into_lines().map(|line| line.time.as_second()).collect::<Vec<_>>()
        };

        assert_eq!(kept(0), [0; 0]);
        assert_eq!(kept(2), [1, 3, 4]);
        assert_eq!(kept(9), [1, 2, 3, 4]);
    }
}
