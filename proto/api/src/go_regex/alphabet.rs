//! Shrinks compiled regular expressions by reducing each Unicode character class to a few representative characters.
//!
//! The engine matches UTF-8 bytes, so `\p{L}` takes hundreds of states and the common `[\p{L}\p{N}]{0,256}` takes tens
//! of megabytes. But a pattern distinguishes only a few sets of characters. Each set gets one representative, and both
//! the pattern and the text are rewritten to those. ASCII represents itself, which preserves anchors and word
//! boundaries.

use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, Hir, HirKind, Repetition};
use std::collections::{BTreeSet, HashMap};

/// Sorted, disjoint ranges of code points, with exclusive ends.
type CodePointSet = Vec<(u32, u32)>;

/// Limit on sets times intervals. Larger patterns are not compressed.
const WORK_MAX: usize = 1 << 20;

#[derive(Clone, Debug)]
pub struct Alphabet {
    /// The first character of each interval above ASCII, and its representative.
    intervals: Vec<(char, char)>,
    representatives: ClassUnicode,
}

impl Alphabet {
    pub fn of(pattern: &Hir) -> Option<Alphabet> {
        let mut sets = BTreeSet::new();
        collect_sets(pattern, &mut sets);
        let bounds = sets.iter().flatten().flat_map(|(start, end)| [*start, *end]).chain([0x80, 0xE000]);
        let starts: BTreeSet<char> =
            bounds.filter_map(char::from_u32).filter(|character| !character.is_ascii()).collect();
        if sets.len().saturating_mul(starts.len()) > WORK_MAX {
            return None;
        }

        let mut by_membership: HashMap<Vec<bool>, char> = HashMap::new();
        let interval = |start: char| {
            let code = u32::from(start);
            let contains_start = |set: &CodePointSet| {
                set.get(set.partition_point(|range| range.1 <= code)).is_some_and(|range| range.0 <= code)
            };
            (start, *by_membership.entry(sets.iter().map(contains_start).collect()).or_insert(start))
        };
        let intervals = starts.into_iter().map(interval).collect();

        let singletons = by_membership.into_values().map(|character| ClassUnicodeRange::new(character, character));
        Some(Alphabet {
            intervals,
            representatives: ClassUnicode::new(singletons.chain([ClassUnicodeRange::new('\0', '\x7f')])),
        })
    }

    pub fn representative(&self, character: char) -> char {
        let next_index = self.intervals.partition_point(|(start, _)| *start <= character);
        next_index.checked_sub(1).map_or(character, |index| self.intervals[index].1)
    }

    /// Rewrites the pattern over representatives, without capture groups. A literal is a singleton set, so it
    /// represents itself.
    pub fn rewrite(&self, pattern: &Hir) -> Hir {
        match pattern.kind() {
            HirKind::Class(Class::Unicode(class)) => {
                let mut class = class.clone();
                class.intersect(&self.representatives);
                Hir::class(Class::Unicode(class))
            }
            HirKind::Repetition(Repetition { min, max, greedy, sub }) => {
                Hir::repetition(Repetition { min: *min, max: *max, greedy: *greedy, sub: Box::new(self.rewrite(sub)) })
            }
            HirKind::Capture(group) => self.rewrite(&group.sub),
            HirKind::Concat(parts) => Hir::concat(parts.iter().map(|part| self.rewrite(part)).collect()),
            HirKind::Alternation(parts) => Hir::alternation(parts.iter().map(|part| self.rewrite(part)).collect()),
            _ => pattern.clone(),
        }
    }
}

fn collect_sets(pattern: &Hir, sets: &mut BTreeSet<CodePointSet>) {
    match pattern.kind() {
        HirKind::Class(Class::Unicode(class)) => {
            sets.insert(class.iter().map(|range| (range.start().into(), u32::from(range.end()) + 1)).collect());
        }
        HirKind::Literal(literal) => {
            let text = String::from_utf8_lossy(&literal.0);
            sets.extend(
                text.chars()
                    .filter(|character| !character.is_ascii())
                    .map(|character| vec![(character.into(), u32::from(character) + 1)]),
            );
        }
        kind => {
            for part in kind.subs() {
                collect_sets(part, sets);
            }
        }
    }
}
