//! What functions and operators cost, and how large what they give can be.

use super::super::types::Declared;
use super::Range;
use crate::cel::types::Type;
use cel::common::ast::{CallExpr, Expr, LiteralValue, operators};

/// Where in the schema a value stands.
#[derive(Clone, Copy, Debug)]
pub(super) enum Place<'s> {
    /// It was worked out. Its members are measured as if it were the root, as on the reference server.
    Nowhere,
    At(&'s Declared),
    /// In the schema, where that says nothing.
    Unknown,
}

/// The sizes of keys or indices, and of what is there.
pub(super) type Entries = (Range, Range);

/// What is known of a part of an expression.
#[derive(Clone, Copy, Debug)]
pub(super) struct Known<'s> {
    pub(super) cost: u64,
    /// None: nobody knows.
    pub(super) size: Option<Range>,
    pub(super) entries: Option<Entries>,
    pub(super) place: Place<'s>,
}

impl Known<'_> {
    pub(super) fn costs(cost: u64) -> Self {
        Known { cost, size: None, entries: None, place: Place::Nowhere }
    }

    pub(super) fn size(&self) -> Range {
        self.size.unwrap_or(Range::UNKNOWN)
    }
}

/// So many characters are looked at for one unit.
const CHARACTERS: u64 = 10;
/// So many characters of a pattern are as much to do as one.
const PATTERN_CHARACTERS: u64 = 4;
/// What it costs to ask who may do what.
const RULING_UNITS: u64 = 350_000;
/// As long as the pattern is by which a name of a format is told.
const FORMAT_UNITS: u64 = 32;

/// What a function is given.
pub(super) struct Given<'g, 's> {
    pub target: Option<(&'g Known<'s>, &'g Type<'g>)>,
    pub args: &'g [Known<'s>],
    pub kinds: &'g [&'g Type<'g>],
    pub call: &'g CallExpr,
}

/// What a call costs by itself, and what it gives.
pub(super) struct Asked {
    pub cost: u64,
    pub size: Option<Range>,
    pub entries: Option<Entries>,
}

impl Asked {
    fn costs(cost: u64) -> Asked {
        Asked { cost, size: None, entries: None }
    }

    fn gives(cost: u64, size: Range) -> Asked {
        Asked { size: Some(size), ..Asked::costs(cost) }
    }
}

/// Looking through a text of such a length.
fn through(size: Range) -> u64 {
    size.max.div_ceil(CHARACTERS)
}

/// Looking for a pattern.
fn search(text: Range, pattern: Range) -> u64 {
    through(text.plus(Range::exactly(1))).saturating_mul(pattern.max.div_ceil(PATTERN_CHARACTERS))
}

impl Given<'_, '_> {
    fn arg(&self, at: usize) -> Range {
        self.args.get(at).map_or(Range::NOTHING, Known::size)
    }

    fn entries(&self, at: usize) -> Option<Entries> {
        self.args.get(at)?.entries
    }

    fn is_any(&self, is: impl Fn(&Type<'_>) -> bool) -> bool {
        self.kinds.iter().any(|kind| is(kind))
    }

    /// An argument that stands there as a number.
    fn number(&self, at: usize) -> Option<u64> {
        match &self.call.args.get(at)?.expr {
            Expr::Literal(LiteralValue::Int(number)) => Some(u64::try_from(*number.inner()).unwrap_or(u64::MAX)),
            _ => None,
        }
    }
}

pub(super) fn cost(name: &str, given: &Given<'_, '_>) -> Asked {
    match given.target {
        Some((target, kind)) => method(name, target, kind, given),
        None => function(name, given),
    }
}

/// The entries of one or the other of two; None where one of them is unknown.
fn either(a: Option<Entries>, b: Option<Entries>) -> Option<Entries> {
    a.zip(b).map(|(a, b)| (a.0.or(b.0), a.1.or(b.1)))
}

fn is_text(kind: &Type<'_>) -> bool {
    matches!(kind, Type::String | Type::Bytes)
}

fn function(name: &str, given: &Given<'_, '_>) -> Asked {
    let (first, second) = (given.arg(0), given.arg(1));
    match name {
        operators::LOGICAL_AND | operators::LOGICAL_OR => Asked::costs(0),
        operators::CONDITIONAL => {
            let entries = either(given.entries(1), given.entries(2));
            Asked { entries, ..Asked::gives(0, second.or(given.arg(2))) }
        }
        operators::ADD => sum(given, first.plus(second)),
        operators::EQUALS | operators::NOT_EQUALS if given.is_any(|kind| matches!(kind, Type::Named(_))) => {
            Asked::costs(1)
        }
        operators::EQUALS | operators::NOT_EQUALS => Asked::costs(first.max.min(second.max).div_ceil(CHARACTERS)),
        operators::LESS | operators::LESS_EQUALS | operators::GREATER | operators::GREATER_EQUALS
            if given.is_any(is_text) =>
        {
            Asked::costs(first.max.min(second.max).div_ceil(CHARACTERS))
        }
        operators::IN if matches!(given.kinds[..], [_, Type::List(_)]) => Asked::costs(second.max),
        operators::INDEX => Asked { size: given.entries(0).map(|(_, value)| value), ..Asked::costs(1) },
        // A number with its sign.
        operators::NEGATE if matches!(given.call.args[..], [cel::IdedExpr { expr: Expr::Literal(_), .. }]) => {
            Asked::costs(0)
        }
        "dyn" => Asked { entries: given.entries(0), ..Asked::gives(1, first) },
        "string" if given.is_any(|kind| *kind == Type::Bytes) => Asked::gives(through(first), first),
        "bytes" if given.is_any(|kind| *kind == Type::String) => {
            Asked::gives(through(first), Range { min: first.min, max: first.max.saturating_mul(4) })
        }
        "strings.quote" => {
            let size = first.times(Range { min: 1, max: 2 }).plus(Range::exactly(2));
            Asked::gives(through(first), size)
        }
        "url" | "jsonpatch.escapeKey" => Asked::gives(through(first), first),
        "sets.contains" | "sets.intersects" => Asked::costs(first.times(second).max),
        "sets.equivalent" => Asked::costs(first.times(second).max.saturating_mul(2)),
        "lists.range" => Asked { size: given.number(0).map(Range::exactly), ..Asked::costs(1) },
        _ => Asked::costs(1),
    }
}

/// Texts are copied when they are joined, lists are not.
fn sum(given: &Given<'_, '_>, size: Range) -> Asked {
    if given.is_any(is_text) {
        Asked::gives(through(size), size)
    } else if given.is_any(|kind| matches!(kind, Type::List(_))) {
        Asked { entries: either(given.entries(0), given.entries(1)), ..Asked::gives(1, size) }
    } else {
        Asked::costs(1)
    }
}

fn method(name: &str, target: &Known<'_>, kind: &Type<'_>, given: &Given<'_, '_>) -> Asked {
    let (size, first) = (target.size(), given.arg(0));
    match name {
        "check" => Asked::costs(RULING_UNITS),
        "startsWith" | "endsWith" => Asked::costs(through(first)),
        "contains" => Asked::costs(through(size).saturating_mul(through(first))),
        "matches" => Asked::costs(search(size, first)),
        "find" | "findAll" => Asked::gives(search(size, first), Range::up_to(size.max)),
        "format" => Asked::gives(through(size), size.plus(first)),
        "lowerAscii" | "upperAscii" | "substring" | "trim" => Asked::gives(through(size), size),
        "replace" => Asked::gives(size.max.div_ceil(CHARACTERS / 2), replaced(size, first, given.arg(1))),
        "split" => {
            let parts = given.number(1).unwrap_or(size.max);
            Asked::gives(size.max.div_ceil(CHARACTERS / 2), Range::up_to(parts))
        }
        "join" => {
            let items = size.times(items(target).unwrap_or(Range::UNKNOWN));
            let between = Range { min: size.min.saturating_sub(1), max: size.max.saturating_sub(1) };
            let size = items.plus(first.times(between));
            Asked::gives(through(size), size)
        }
        "isSorted" | "sum" | "min" | "max" | "indexOf" | "lastIndexOf" => match kind {
            Type::List(item) if is_text(item) => {
                let each = 1 + through(items(target).unwrap_or(Range::UNKNOWN));
                Asked::costs(size.max.saturating_mul(each))
            }
            Type::List(_) => Asked::costs(size.max),
            _ => Asked::costs(through(size)),
        },
        "validate" => Asked::costs(through(first).saturating_mul(FORMAT_UNITS)),
        "slice" | "sort" | "@sortByAssociatedKeys" | "distinct" | "reverse" => {
            Asked { entries: target.entries, ..Asked::gives(1, Range::up_to(size.max)) }
        }
        _ => Asked::costs(1),
    }
}

/// How large the items of a list are.
fn items(list: &Known<'_>) -> Option<Range> {
    let declared = match list.place {
        super::Place::At(declared) => declared.inner().map(|item| Range::up_to(item.size_max)),
        _ => None,
    };
    list.entries.map(|(_, value)| value).or(declared)
}

/// How long a text is when parts of it were replaced: at most, the shortest ones by the longest.
fn replaced(size: Range, from: Range, to: Range) -> Range {
    let max = match from.min {
        // Something is put around each character.
        0 => size.max.saturating_add(1).saturating_mul(to.max).saturating_add(size.max),
        _ if to.max <= from.min => size.max,
        shortest => size.max.div_ceil(shortest).saturating_mul(to.max),
    };
    let min = match from.max {
        0 => size.min.saturating_add(1).saturating_mul(to.min).saturating_add(size.min),
        _ if from.max <= to.min => size.min,
        longest => size.min.div_ceil(longest).saturating_mul(to.min),
    };
    Range { min, max }
}
