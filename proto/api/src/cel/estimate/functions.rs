//! Estimated costs and result sizes of CEL functions and operators.

use super::super::types::Declared;
use super::Range;
use crate::cel::types::Type;
use cel::common::ast::{CallExpr, Expr, LiteralValue, operators};

/// A value's location in the schema.
#[derive(Clone, Copy, Debug)]
pub(super) enum SchemaLocation<'s> {
    /// A computed value. Its fields are sized as if it were the root, as on the reference server.
    Computed,
    At(&'s Declared),
    /// A location that the schema does not describe.
    Unknown,
}

/// The sizes of a container's keys or indices, and of its values.
pub(super) type Entries = (Range, Range);

/// The estimated cost and size of a subexpression.
#[derive(Clone, Copy, Debug)]
pub(super) struct Estimate<'s> {
    pub(super) cost: u64,
    /// `None` if unknown.
    pub(super) size: Option<Range>,
    pub(super) entries: Option<Entries>,
    pub(super) location: SchemaLocation<'s>,
}

impl Estimate<'_> {
    pub(super) fn costs(cost: u64) -> Self {
        Estimate { cost, size: None, entries: None, location: SchemaLocation::Computed }
    }

    pub(super) fn size(&self) -> Range {
        self.size.unwrap_or(Range::UNKNOWN)
    }
}

/// Characters scanned per cost unit.
const CHARACTERS_PER_UNIT: u64 = 10;
/// Regex pattern characters per cost unit.
const PATTERN_CHARACTERS_PER_UNIT: u64 = 4;
/// Cost of an authorization check.
const AUTHORIZATION_UNITS: u64 = 350_000;
/// Assumed regex cost for validating a named format.
const FORMAT_UNITS: u64 = 32;

/// The target and arguments of a call.
pub(super) struct CallArgs<'g, 's> {
    pub target: Option<(&'g Estimate<'s>, &'g Type<'g>)>,
    pub args: &'g [Estimate<'s>],
    pub kinds: &'g [&'g Type<'g>],
    pub call: &'g CallExpr,
}

/// The cost of a call without its arguments, and the size of its result.
pub(super) struct CallEstimate {
    pub cost: u64,
    pub size: Option<Range>,
    pub entries: Option<Entries>,
}

impl CallEstimate {
    fn costs(cost: u64) -> CallEstimate {
        CallEstimate { cost, size: None, entries: None }
    }

    fn with_size(cost: u64, size: Range) -> CallEstimate {
        CallEstimate { size: Some(size), ..CallEstimate::costs(cost) }
    }
}

/// Cost of scanning a string of this size.
fn scan_cost(size: Range) -> u64 {
    size.max.div_ceil(CHARACTERS_PER_UNIT)
}

/// Cost of a regex search.
fn regex_cost(text: Range, pattern: Range) -> u64 {
    scan_cost(text.plus(Range::exactly(1))).saturating_mul(pattern.max.div_ceil(PATTERN_CHARACTERS_PER_UNIT))
}

impl CallArgs<'_, '_> {
    fn arg(&self, index: usize) -> Range {
        self.args.get(index).map_or(Range::ZERO, Estimate::size)
    }

    fn entries(&self, index: usize) -> Option<Entries> {
        self.args.get(index)?.entries
    }

    fn is_any(&self, predicate: impl Fn(&Type<'_>) -> bool) -> bool {
        self.kinds.iter().any(|kind| predicate(kind))
    }

    /// The value of an integer literal argument.
    fn number(&self, index: usize) -> Option<u64> {
        match &self.call.args.get(index)?.expr {
            Expr::Literal(LiteralValue::Int(number)) => Some(u64::try_from(*number.inner()).unwrap_or(u64::MAX)),
            _ => None,
        }
    }
}

pub(super) fn cost(name: &str, call_args: &CallArgs<'_, '_>) -> CallEstimate {
    match call_args.target {
        Some((target, kind)) => method(name, target, kind, call_args),
        None => function(name, call_args),
    }
}

/// The union of two entry size estimates, or `None` if either is unknown.
fn union_entries(left: Option<Entries>, right: Option<Entries>) -> Option<Entries> {
    left.zip(right).map(|(left, right)| (left.0.or(right.0), left.1.or(right.1)))
}

fn is_text(kind: &Type<'_>) -> bool {
    matches!(kind, Type::String | Type::Bytes)
}

fn function(name: &str, call_args: &CallArgs<'_, '_>) -> CallEstimate {
    let first = call_args.arg(0);
    let second = call_args.arg(1);
    match name {
        operators::LOGICAL_AND | operators::LOGICAL_OR => CallEstimate::costs(0),
        operators::CONDITIONAL => {
            let entries = union_entries(call_args.entries(1), call_args.entries(2));
            CallEstimate { entries, ..CallEstimate::with_size(0, second.or(call_args.arg(2))) }
        }
        operators::ADD => sum(call_args, first.plus(second)),
        operators::EQUALS | operators::NOT_EQUALS if call_args.is_any(|kind| matches!(kind, Type::Named(_))) => {
            CallEstimate::costs(1)
        }
        operators::EQUALS | operators::NOT_EQUALS => {
            CallEstimate::costs(first.max.min(second.max).div_ceil(CHARACTERS_PER_UNIT))
        }
        operators::LESS | operators::LESS_EQUALS | operators::GREATER | operators::GREATER_EQUALS
            if call_args.is_any(is_text) =>
        {
            CallEstimate::costs(first.max.min(second.max).div_ceil(CHARACTERS_PER_UNIT))
        }
        operators::IN if matches!(call_args.kinds[..], [_, Type::List(_)]) => CallEstimate::costs(second.max),
        operators::INDEX => {
            CallEstimate { size: call_args.entries(0).map(|(_, value)| value), ..CallEstimate::costs(1) }
        }
        // A negative literal.
        operators::NEGATE if matches!(call_args.call.args[..], [cel::IdedExpr { expr: Expr::Literal(_), .. }]) => {
            CallEstimate::costs(0)
        }
        "dyn" => CallEstimate { entries: call_args.entries(0), ..CallEstimate::with_size(1, first) },
        "string" if call_args.is_any(|kind| *kind == Type::Bytes) => CallEstimate::with_size(scan_cost(first), first),
        "bytes" if call_args.is_any(|kind| *kind == Type::String) => {
            CallEstimate::with_size(scan_cost(first), Range { min: first.min, max: first.max.saturating_mul(4) })
        }
        "strings.quote" => {
            let size = first.times(Range { min: 1, max: 2 }).plus(Range::exactly(2));
            CallEstimate::with_size(scan_cost(first), size)
        }
        "url" | "jsonpatch.escapeKey" => CallEstimate::with_size(scan_cost(first), first),
        "sets.contains" | "sets.intersects" => CallEstimate::costs(first.times(second).max),
        "sets.equivalent" => CallEstimate::costs(first.times(second).max.saturating_mul(2)),
        "lists.range" => CallEstimate { size: call_args.number(0).map(Range::exactly), ..CallEstimate::costs(1) },
        _ => CallEstimate::costs(1),
    }
}

/// Concatenation copies strings but not lists.
fn sum(call_args: &CallArgs<'_, '_>, size: Range) -> CallEstimate {
    if call_args.is_any(is_text) {
        CallEstimate::with_size(scan_cost(size), size)
    } else if call_args.is_any(|kind| matches!(kind, Type::List(_))) {
        CallEstimate {
            entries: union_entries(call_args.entries(0), call_args.entries(1)),
            ..CallEstimate::with_size(1, size)
        }
    } else {
        CallEstimate::costs(1)
    }
}

fn method(name: &str, target: &Estimate<'_>, kind: &Type<'_>, call_args: &CallArgs<'_, '_>) -> CallEstimate {
    let size = target.size();
    let first = call_args.arg(0);
    match name {
        "check" => CallEstimate::costs(AUTHORIZATION_UNITS),
        "startsWith" | "endsWith" => CallEstimate::costs(scan_cost(first)),
        "contains" => CallEstimate::costs(scan_cost(size).saturating_mul(scan_cost(first))),
        "matches" => CallEstimate::costs(regex_cost(size, first)),
        "find" | "findAll" => CallEstimate::with_size(regex_cost(size, first), Range::up_to(size.max)),
        "format" => CallEstimate::with_size(scan_cost(size), size.plus(first)),
        "lowerAscii" | "upperAscii" | "substring" | "trim" => CallEstimate::with_size(scan_cost(size), size),
        "replace" => CallEstimate::with_size(
            size.max.div_ceil(CHARACTERS_PER_UNIT / 2),
            size_after_replace(size, first, call_args.arg(1)),
        ),
        "split" => {
            let parts = call_args.number(1).unwrap_or(size.max);
            CallEstimate::with_size(size.max.div_ceil(CHARACTERS_PER_UNIT / 2), Range::up_to(parts))
        }
        "join" => {
            let items = size.times(items(target).unwrap_or(Range::UNKNOWN));
            let separators = Range { min: size.min.saturating_sub(1), max: size.max.saturating_sub(1) };
            let size = items.plus(first.times(separators));
            CallEstimate::with_size(scan_cost(size), size)
        }
        "isSorted" | "sum" | "min" | "max" | "indexOf" | "lastIndexOf" => match kind {
            Type::List(item) if is_text(item) => {
                let item_cost = 1 + scan_cost(items(target).unwrap_or(Range::UNKNOWN));
                CallEstimate::costs(size.max.saturating_mul(item_cost))
            }
            Type::List(_) => CallEstimate::costs(size.max),
            _ => CallEstimate::costs(scan_cost(size)),
        },
        "validate" => CallEstimate::costs(scan_cost(first).saturating_mul(FORMAT_UNITS)),
        "slice" | "sort" | "@sortByAssociatedKeys" | "distinct" | "reverse" => {
            CallEstimate { entries: target.entries, ..CallEstimate::with_size(1, Range::up_to(size.max)) }
        }
        _ => CallEstimate::costs(1),
    }
}

/// The size of a list's items.
fn items(list: &Estimate<'_>) -> Option<Range> {
    let declared = match list.location {
        super::SchemaLocation::At(declared) => declared.inner().map(|item| Range::up_to(item.size_max)),
        _ => None,
    };
    list.entries.map(|(_, value)| value).or(declared)
}

/// The size of a string after `replace`. The worst case replaces the shortest match with the longest replacement.
fn size_after_replace(size: Range, from: Range, to: Range) -> Range {
    let max = match from.min {
        // An empty pattern inserts the replacement around every character.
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
