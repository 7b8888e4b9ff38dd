//! What an expression costs at most, whatever the object: told from the sizes that a schema allows.
//!
//! A definition whose rules could cost too much is refused when it is written. So the model is that of the reference server, with its units: a name or a member is one, ten
//! characters that are looked at are one, a loop costs its turns times what a turn costs. What is not known here is taken to be cheap: no definition is refused that
//! the reference server takes.
//!
//! Source: Kubernetes documentation, "Resource use by validation functions", and the published costs of the reference server's expressions.

mod functions;
mod range;

use super::check::Types;
use super::types::{Declared, Type};
use cel::IdedExpr;
use cel::common::ast::{CallExpr, ComprehensionExpr, EntryExpr, Expr, LiteralValue, SelectExpr, operators};
use functions::{Known, Place};
use range::Range;

/// What it costs to make a list, a map, an object.
const LIST_UNITS: u64 = 10;
const MAP_UNITS: u64 = 30;
const OBJECT_UNITS: u64 = 40;
/// Loops with two names are written out with pairs, in lists of their own: so much a turn costs less than it seems.
const PAIR_UNITS: u64 = 2 * LIST_UNITS + 5;
const PAIR: &str = "@pair";

/// What an expression costs at most over values that `root` declares.
pub(super) fn cost_max(expression: &IdedExpr, types: &Types<'_>, root: &Declared) -> u64 {
    Estimator { root, types, names: Vec::new() }.look(expression).cost
}

struct Estimator<'e, 's> {
    root: &'s Declared,
    types: &'e Types<'e>,
    names: Vec<(&'e str, Known<'s>)>,
}

impl<'e, 's> Estimator<'e, 's> {
    fn kind(&self, expression: &IdedExpr) -> &'e Type<'e> {
        self.types.get(&expression.id).unwrap_or(&Type::Dyn)
    }

    fn look(&mut self, expression: &'e IdedExpr) -> Known<'s> {
        let mut known = match &expression.expr {
            Expr::Literal(value) => Known { size: Some(length(value)), ..Known::costs(0) },
            Expr::Ident(name) => self.name(name),
            Expr::Select(select) => self.select(select),
            Expr::Call(call) => self.call(call),
            Expr::Comprehension(over) => self.comprehension(over),
            Expr::List(list) => {
                let items: Vec<_> = list.elements.iter().map(|item| self.look(item)).collect();
                let sizes = items.iter().map(Known::size).reduce(Range::or).unwrap_or(Range::NOTHING);
                let cost = items.iter().fold(LIST_UNITS, |all, item| all.saturating_add(item.cost));
                let size = Some(Range::exactly(items.len() as u64));
                Known { size, entries: Some((Range::exactly(1), sizes)), ..Known::costs(cost) }
            }
            Expr::Map(map) => {
                let entries = map.entries.iter().filter_map(|entry| match &entry.expr {
                    EntryExpr::MapEntry(entry) => Some(entry),
                    EntryExpr::StructField(_) => None,
                });
                let entries: Vec<_> = entries.map(|entry| (self.look(&entry.key), self.look(&entry.value))).collect();
                let sizes = entries.iter().map(|(key, value)| (key.size(), value.size()));
                let sizes = sizes.reduce(|a, b| (a.0.or(b.0), a.1.or(b.1))).unwrap_or((Range::NOTHING, Range::NOTHING));
                let add = |all: u64, (key, value): &(Known<'_>, Known<'_>)| {
                    all.saturating_add(key.cost).saturating_add(value.cost)
                };
                let size = Some(Range::exactly(entries.len() as u64));
                Known { size, entries: Some(sizes), ..Known::costs(entries.iter().fold(MAP_UNITS, add)) }
            }
            Expr::Struct(object) => {
                let add = |all: u64, entry: &'e cel::common::ast::IdedEntryExpr| match &entry.expr {
                    EntryExpr::StructField(field) => all.saturating_add(self.look(&field.value).cost),
                    EntryExpr::MapEntry(_) => all,
                };
                Known::costs(object.entries.iter().fold(OBJECT_UNITS, add))
            }
            Expr::Unspecified => Known::costs(0),
        };
        known.size =
            known.size.or_else(|| self.declared_size(known.place)).or_else(|| typed_size(self.kind(expression)));
        known
    }

    fn name(&self, name: &str) -> Known<'s> {
        let known = self.names.iter().rev().find(|(known, _)| *known == name).map(|(_, known)| *known);
        let Some(known) = known else { return Known { place: Place::At(self.root), ..Known::costs(1) } };
        // The schema knows better than the loop.
        Known { cost: 1, size: self.declared_size(known.place).or(known.size), ..known }
    }

    fn declared_size(&self, place: Place<'_>) -> Option<Range> {
        match place {
            Place::At(declared) => Some(Range::up_to(declared.size_max)),
            Place::Nowhere | Place::Unknown => None,
        }
    }

    /// The place of a part of what stands at `place`.
    fn below(&self, place: Place<'s>, part: impl FnOnce(&'s Declared) -> Option<&'s Declared>) -> Place<'s> {
        match place {
            Place::Nowhere => Place::At(self.root),
            Place::At(declared) => part(declared).map_or(Place::Unknown, Place::At),
            Place::Unknown => Place::Unknown,
        }
    }

    fn select(&mut self, select: &'e SelectExpr) -> Known<'s> {
        let operand = self.look(&select.operand);
        if select.test {
            return Known::costs(operand.cost);
        }
        let is_counted = matches!(self.kind(&select.operand), Type::Map(..) | Type::Object(_) | Type::Schema(_));
        let place = self.below(operand.place, |declared| declared.field(&select.field));
        Known { place, ..Known::costs(operand.cost.saturating_add(u64::from(is_counted))) }
    }

    fn call(&mut self, call: &'e CallExpr) -> Known<'s> {
        let space = call.target.as_deref().and_then(|target| match &target.expr {
            // What stands before the dot has no type where it is no value.
            Expr::Ident(name) if !self.types.contains_key(&target.id) => Some(name),
            _ => None,
        });
        let args: Vec<Known<'s>> = call.args.iter().map(|arg| self.look(arg)).collect();
        let kinds: Vec<&Type<'_>> = call.args.iter().map(|arg| self.kind(arg)).collect();
        if matches!(call.func_name.as_str(), "@pairs" | "@map" | "@merged")
            && let [only] = args[..]
        {
            return only;
        }
        let target = call.target.as_deref().filter(|_| space.is_none());
        let target = target.map(|target| (self.look(target), self.kind(target)));
        let name = space.map_or_else(|| call.func_name.clone(), |space| format!("{space}.{}", call.func_name));
        let given = functions::Given {
            target: target.as_ref().map(|(known, kind)| (known, *kind)),
            args: &args,
            kinds: &kinds,
            call,
        };
        let asked = functions::cost(&name, &given);
        let before = match (name.as_str(), &args[..]) {
            // One of the two is worked out.
            (operators::CONDITIONAL, [condition, yes, no]) => condition.cost.saturating_add(yes.cost.max(no.cost)),
            _ => {
                let parts = args.iter().chain(target.iter().map(|(known, _)| known));
                parts.fold(0, |all: u64, part| all.saturating_add(part.cost))
            }
        };
        let place = match (name.as_str(), &args[..]) {
            (operators::INDEX, [of, _]) => self.below(of.place, Declared::inner),
            _ => Place::Nowhere,
        };
        Known { cost: asked.cost.saturating_add(before), size: asked.size, entries: asked.entries, place }
    }

    fn comprehension(&mut self, over: &'e ComprehensionExpr) -> Known<'s> {
        if matches!(&over.loop_cond.expr, Expr::Literal(LiteralValue::Boolean(goes_on)) if !*goes_on.inner()) {
            return self.binding(over);
        }
        let (range, init) = (self.look(&over.iter_range), self.look(&over.accu_init));
        let depth = self.names.len();
        self.names.push((&over.accu_var, init));
        let is_paired = over.iter_var == PAIR;
        let item = if is_paired { range } else { self.item(&over.iter_range, &range) };
        self.names.push((&over.iter_var, item));
        let (condition, step) = (self.look(&over.loop_cond), self.look(&over.loop_step));
        self.names.truncate(depth + 1);
        let result = self.look(&over.result);
        self.names.truncate(depth);
        let is_gathered = matches!(over.accu_init.expr, Expr::List(_) | Expr::Map(_));
        let less = if is_paired && is_gathered { PAIR_UNITS } else { 0 };
        let turn = condition.cost.saturating_add(step.cost).saturating_sub(less);
        let turns = range.size().max.saturating_mul(turn);
        let cost = [range.cost, init.cost, result.cost, turns].into_iter().fold(0, u64::saturating_add);
        let size = if is_gathered { Some(range.size()) } else { init.size };
        Known { size, entries: step.entries.filter(|_| is_gathered), ..Known::costs(cost) }
    }

    /// What a loop over a value has in each turn: an item, or a key.
    fn item(&self, expression: &IdedExpr, range: &Known<'s>) -> Known<'s> {
        let is_list = matches!(self.kind(expression), Type::List(_));
        let size = range.entries.map(|(key, value)| if is_list { value } else { key });
        self.entry(range, size, |declared| if is_list { declared.inner() } else { declared.key() })
    }

    /// A part of a value, of which the expression itself may say how large it is.
    fn entry(
        &self,
        of: &Known<'s>,
        size: Option<Range>,
        part: impl FnOnce(&'s Declared) -> Option<&'s Declared>,
    ) -> Known<'s> {
        let place = match of.place {
            Place::Nowhere if size.is_some() => Place::Unknown,
            place => self.below(place, part),
        };
        Known { size, place, ..Known::costs(0) }
    }

    /// A value that is given a name.
    fn binding(&mut self, over: &'e ComprehensionExpr) -> Known<'s> {
        let depth = self.names.len();
        let part = self.part(&over.accu_init);
        let (cost, named) = match part {
            Some(part) => (0, part),
            None => {
                let value = self.look(&over.accu_init);
                (value.cost.saturating_add(LIST_UNITS), value)
            }
        };
        self.names.push((&over.accu_var, named));
        let result = self.look(&over.result);
        self.names.truncate(depth);
        Known { cost: cost.saturating_add(result.cost), place: Place::Nowhere, ..result }
    }

    /// The key or the value of a loop with two names.
    fn part(&self, expression: &IdedExpr) -> Option<Known<'s>> {
        let Expr::Call(CallExpr { args, .. }) = &expression.expr else { return None };
        let [IdedExpr { expr: Expr::Ident(pair), .. }, IdedExpr { expr: Expr::Literal(LiteralValue::Int(at)), .. }] =
            &args[..]
        else {
            return None;
        };
        let (_, range) = self.names.iter().rev().find(|(name, _)| *name == PAIR && pair == PAIR)?;
        let is_key = *at.inner() == 0;
        let size = range.entries.map(|(key, value)| if is_key { key } else { value });
        Some(self.entry(range, size, |declared| if is_key { declared.key() } else { declared.inner() }))
    }
}

fn length(value: &LiteralValue) -> Range {
    Range::exactly(match value {
        LiteralValue::String(text) => text.inner().chars().count() as u64,
        LiteralValue::Bytes(bytes) => bytes.inner().len() as u64,
        _ => 1,
    })
}

/// The size of what is always as large. Of what may be anything here nothing is counted.
fn typed_size(kind: &Type<'_>) -> Option<Range> {
    match kind {
        Type::Bool | Type::Double | Type::Duration | Type::Int | Type::Timestamp | Type::Uint => {
            Some(Range::exactly(1))
        }
        Type::Optional(inner) => typed_size(inner),
        Type::Dyn | Type::Null => Some(Range::NOTHING),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
