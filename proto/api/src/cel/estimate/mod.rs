//! Static worst-case cost estimation for CEL, based on the size limits in a schema.
//!
//! A CRD whose rules could cost too much is rejected on write, so the model and units match the reference server: an
//! identifier or field selection costs one unit, ten characters scanned cost one, and a loop costs its iterations times
//! the body. Unknown operations are assumed to be cheap, so that no CRD accepted upstream is rejected here.
//!
//! Source: Kubernetes documentation, "Resource use by validation functions", and the published costs of the reference
//! server's expressions.

mod functions;
mod range;

use super::check::Types;
use super::types::{Declared, Type};
use cel::IdedExpr;
use cel::common::ast::{CallExpr, ComprehensionExpr, EntryExpr, Expr, LiteralValue, SelectExpr, operators};
use functions::{Estimate, SchemaLocation};
use range::Range;

/// Cost of constructing a list, a map and an object.
const LIST_UNITS: u64 = 10;
const MAP_UNITS: u64 = 30;
const OBJECT_UNITS: u64 = 40;
/// Two-variable loops are expanded using pair lists. This overhead is subtracted from each iteration.
const PAIR_UNITS: u64 = 2 * LIST_UNITS + 5;
const PAIR: &str = "@pair";

/// The worst-case cost of an expression over values declared by `root`.
pub(super) fn cost_max(expression: &IdedExpr, types: &Types<'_>, root: &Declared) -> u64 {
    Estimator { root, types, names: Vec::new() }.estimate(expression).cost
}

struct Estimator<'e, 's> {
    root: &'s Declared,
    types: &'e Types<'e>,
    names: Vec<(&'e str, Estimate<'s>)>,
}

impl<'e, 's> Estimator<'e, 's> {
    fn kind(&self, expression: &IdedExpr) -> &'e Type<'e> {
        self.types.get(&expression.id).unwrap_or(&Type::Dyn)
    }

    fn estimate(&mut self, expression: &'e IdedExpr) -> Estimate<'s> {
        let mut estimate = match &expression.expr {
            Expr::Literal(value) => Estimate { size: Some(length(value)), ..Estimate::costs(0) },
            Expr::Ident(name) => self.name(name),
            Expr::Select(select) => self.select(select),
            Expr::Call(call) => self.call(call),
            Expr::Comprehension(comprehension) => self.comprehension(comprehension),
            Expr::List(list) => {
                let items: Vec<_> = list.elements.iter().map(|item| self.estimate(item)).collect();
                let sizes = items.iter().map(Estimate::size).reduce(Range::or).unwrap_or(Range::ZERO);
                let cost = items.iter().fold(LIST_UNITS, |total, item| total.saturating_add(item.cost));
                let size = Some(Range::exactly(items.len() as u64));
                Estimate { size, entries: Some((Range::exactly(1), sizes)), ..Estimate::costs(cost) }
            }
            Expr::Map(map) => {
                let entries = map.entries.iter().filter_map(|entry| match &entry.expr {
                    EntryExpr::MapEntry(entry) => Some(entry),
                    EntryExpr::StructField(_) => None,
                });
                let entries: Vec<_> =
                    entries.map(|entry| (self.estimate(&entry.key), self.estimate(&entry.value))).collect();

                let sizes = entries.iter().map(|(key, value)| (key.size(), value.size()));
                let sizes = sizes.reduce(|a, b| (a.0.or(b.0), a.1.or(b.1))).unwrap_or((Range::ZERO, Range::ZERO));
                let add = |total: u64, (key, value): &(Estimate<'_>, Estimate<'_>)| {
                    total.saturating_add(key.cost).saturating_add(value.cost)
                };
                let size = Some(Range::exactly(entries.len() as u64));
                Estimate { size, entries: Some(sizes), ..Estimate::costs(entries.iter().fold(MAP_UNITS, add)) }
            }
            Expr::Struct(object) => {
                let add = |total: u64, entry: &'e cel::common::ast::IdedEntryExpr| match &entry.expr {
                    EntryExpr::StructField(field) => total.saturating_add(self.estimate(&field.value).cost),
                    EntryExpr::MapEntry(_) => total,
                };
                Estimate::costs(object.entries.iter().fold(OBJECT_UNITS, add))
            }
            Expr::Unspecified => Estimate::costs(0),
        };

        estimate.size = estimate
            .size
            .or_else(|| self.declared_size(estimate.location))
            .or_else(|| typed_size(self.kind(expression)));
        estimate
    }

    fn name(&self, name: &str) -> Estimate<'s> {
        let binding =
            self.names.iter().rev().find(|(bound_name, _)| *bound_name == name).map(|(_, estimate)| *estimate);
        let Some(binding) = binding else {
            return Estimate { location: SchemaLocation::At(self.root), ..Estimate::costs(1) };
        };
        // The schema's size limit takes precedence over the loop's estimate.
        Estimate { cost: 1, size: self.declared_size(binding.location).or(binding.size), ..binding }
    }

    fn declared_size(&self, location: SchemaLocation<'_>) -> Option<Range> {
        match location {
            SchemaLocation::At(declared) => Some(Range::up_to(declared.size_max)),
            SchemaLocation::Computed | SchemaLocation::Unknown => None,
        }
    }

    /// The location of a child of the value at `location`.
    fn child_location(
        &self,
        location: SchemaLocation<'s>,
        part: impl FnOnce(&'s Declared) -> Option<&'s Declared>,
    ) -> SchemaLocation<'s> {
        match location {
            SchemaLocation::Computed => SchemaLocation::At(self.root),
            SchemaLocation::At(declared) => part(declared).map_or(SchemaLocation::Unknown, SchemaLocation::At),
            SchemaLocation::Unknown => SchemaLocation::Unknown,
        }
    }

    fn select(&mut self, select: &'e SelectExpr) -> Estimate<'s> {
        let operand = self.estimate(&select.operand);
        if select.test {
            return Estimate::costs(operand.cost);
        }
        let is_counted = matches!(self.kind(&select.operand), Type::Map(..) | Type::Object(_) | Type::Schema(_));
        let location = self.child_location(operand.location, |declared| declared.field(&select.field));
        Estimate { location, ..Estimate::costs(operand.cost.saturating_add(u64::from(is_counted))) }
    }

    fn call(&mut self, call: &'e CallExpr) -> Estimate<'s> {
        let namespace = call.target.as_deref().and_then(|target| match &target.expr {
            // A namespace prefix is not a value, so it has no type.
            Expr::Ident(name) if !self.types.contains_key(&target.id) => Some(name),
            _ => None,
        });
        let args: Vec<Estimate<'s>> = call.args.iter().map(|arg| self.estimate(arg)).collect();
        let kinds: Vec<&Type<'_>> = call.args.iter().map(|arg| self.kind(arg)).collect();
        if matches!(call.func_name.as_str(), "@pairs" | "@map" | "@merged")
            && let [argument] = args[..]
        {
            return argument;
        }

        let target = call.target.as_deref().filter(|_| namespace.is_none());
        let target = target.map(|target| (self.estimate(target), self.kind(target)));
        let name =
            namespace.map_or_else(|| call.func_name.clone(), |namespace| format!("{namespace}.{}", call.func_name));
        let call_args = functions::CallArgs {
            target: target.as_ref().map(|(estimate, kind)| (estimate, *kind)),
            args: &args,
            kinds: &kinds,
            call,
        };
        let call_cost = functions::cost(&name, &call_args);

        let operands_cost = match (name.as_str(), &args[..]) {
            // Only one branch is evaluated.
            (operators::CONDITIONAL, [condition, if_true, if_false]) => {
                condition.cost.saturating_add(if_true.cost.max(if_false.cost))
            }
            _ => {
                let parts = args.iter().chain(target.iter().map(|(estimate, _)| estimate));
                parts.fold(0, |total: u64, part| total.saturating_add(part.cost))
            }
        };
        let location = match (name.as_str(), &args[..]) {
            (operators::INDEX, [operand, _]) => self.child_location(operand.location, Declared::inner),
            _ => SchemaLocation::Computed,
        };
        Estimate {
            cost: call_cost.cost.saturating_add(operands_cost),
            size: call_cost.size,
            entries: call_cost.entries,
            location,
        }
    }

    fn comprehension(&mut self, comprehension: &'e ComprehensionExpr) -> Estimate<'s> {
        let loop_condition = &comprehension.loop_cond.expr;
        let is_binding = matches!(loop_condition, Expr::Literal(LiteralValue::Boolean(value)) if !*value.inner());
        if is_binding {
            return self.binding(comprehension);
        }

        let range = self.estimate(&comprehension.iter_range);
        let init = self.estimate(&comprehension.accu_init);

        let depth = self.names.len();
        self.names.push((&comprehension.accu_var, init));
        let is_paired = comprehension.iter_var == PAIR;
        let item = if is_paired { range } else { self.item(&comprehension.iter_range, &range) };
        self.names.push((&comprehension.iter_var, item));
        let condition = self.estimate(&comprehension.loop_cond);
        let step = self.estimate(&comprehension.loop_step);
        self.names.truncate(depth + 1);
        let result = self.estimate(&comprehension.result);
        self.names.truncate(depth);

        let is_accumulated = matches!(comprehension.accu_init.expr, Expr::List(_) | Expr::Map(_));
        let discount = if is_paired && is_accumulated { PAIR_UNITS } else { 0 };
        let iteration_cost = condition.cost.saturating_add(step.cost).saturating_sub(discount);
        let loop_cost = range.size().max.saturating_mul(iteration_cost);
        let cost = [range.cost, init.cost, result.cost, loop_cost].into_iter().fold(0, u64::saturating_add);

        let size = if is_accumulated { Some(range.size()) } else { init.size };
        Estimate { size, entries: step.entries.filter(|_| is_accumulated), ..Estimate::costs(cost) }
    }

    /// The estimate for a loop variable: a list item or a map key.
    fn item(&self, expression: &IdedExpr, range: &Estimate<'s>) -> Estimate<'s> {
        let is_list = matches!(self.kind(expression), Type::List(_));
        let size = range.entries.map(|(key, value)| if is_list { value } else { key });
        self.entry(range, size, |declared| if is_list { declared.inner() } else { declared.key() })
    }

    /// The estimate for a container entry, whose size may be known from the expression itself.
    fn entry(
        &self,
        operand: &Estimate<'s>,
        size: Option<Range>,
        part: impl FnOnce(&'s Declared) -> Option<&'s Declared>,
    ) -> Estimate<'s> {
        let location = match operand.location {
            SchemaLocation::Computed if size.is_some() => SchemaLocation::Unknown,
            location => self.child_location(location, part),
        };
        Estimate { size, location, ..Estimate::costs(0) }
    }

    /// The estimate for `cel.bind`.
    fn binding(&mut self, comprehension: &'e ComprehensionExpr) -> Estimate<'s> {
        let depth = self.names.len();
        let part = self.part(&comprehension.accu_init);
        let (cost, bound_value) = match part {
            Some(part) => (0, part),
            None => {
                let value = self.estimate(&comprehension.accu_init);
                (value.cost.saturating_add(LIST_UNITS), value)
            }
        };

        self.names.push((&comprehension.accu_var, bound_value));
        let result = self.estimate(&comprehension.result);
        self.names.truncate(depth);

        Estimate { cost: cost.saturating_add(result.cost), location: SchemaLocation::Computed, ..result }
    }

    /// The key or value of a two-variable loop.
    fn part(&self, expression: &IdedExpr) -> Option<Estimate<'s>> {
        let Expr::Call(CallExpr { args, .. }) = &expression.expr else { return None };
        let [IdedExpr { expr: Expr::Ident(pair), .. }, IdedExpr { expr: Expr::Literal(LiteralValue::Int(index)), .. }] =
            &args[..]
        else {
            return None;
        };
        let (_, range) = self.names.iter().rev().find(|(name, _)| *name == PAIR && pair == PAIR)?;
        let is_key = *index.inner() == 0;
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

/// The size of fixed-size types. `dyn` counts as zero.
fn typed_size(kind: &Type<'_>) -> Option<Range> {
    match kind {
        Type::Bool | Type::Double | Type::Duration | Type::Int | Type::Timestamp | Type::Uint => {
            Some(Range::exactly(1))
        }
        Type::Optional(inner) => typed_size(inner),
        Type::Dyn | Type::Null => Some(Range::ZERO),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
