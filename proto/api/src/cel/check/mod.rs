//! Static type checker for CEL: finds undeclared names and functions, undefined fields and invalid comparisons.
//!
//! It reports only definite errors, so `dyn` values always pass. Messages match the reference server.

mod functions;

use super::library::is_pattern;
use super::types::Type;
use cel::IdedExpr;
use cel::common::ast::{CallExpr, ComprehensionExpr, EntryExpr, Expr, LiteralValue, SelectExpr, SourceInfo, operators};
use functions::Resolution;
use std::collections::HashMap;

pub(super) use functions::is_function;

/// Size limit for the errors of one expression. Each error quotes its source line, which may be long.
const ERROR_BYTES_MAX: usize = 10_000;

/// The variables in scope and their types.
pub(crate) type Declarations<'s> = Vec<(String, Type<'s>)>;

/// The type of each subexpression, by node ID.
pub(super) type Types<'s> = HashMap<u64, Type<'s>>;

/// Returns the type of an expression and of all its subexpressions.
///
/// # Errors
/// Returns the upstream error messages with source positions.
pub(super) fn check<'s>(
    expression: &IdedExpr,
    source: &SourceInfo,
    names: &Declarations<'s>,
) -> Result<(Type<'s>, Types<'s>), String> {
    let mut checker = Checker { names: names.clone(), errors: Vec::new(), types: Types::new() };
    let found = checker.type_of(expression);
    if checker.errors.is_empty() {
        return Ok((found, checker.types));
    }

    checker.errors.sort_by_key(|(id, _)| source.offset_for(*id));
    checker.errors.dedup();

    let mut report = String::new();
    for (id, message) in &checker.errors {
        if report.len() > ERROR_BYTES_MAX {
            break;
        }
        let separator = if report.is_empty() { "" } else { "\n" };
        report.push_str(&format!("{separator}{}", format_error(source, *id, message)));
    }
    Err(report)
}

/// Formats an error with its source line and a caret.
fn format_error(source: &SourceInfo, id: u64, message: &str) -> String {
    let start = source.offset_for(id).map_or(0, |(start, _)| start as usize);
    let before: String = source.source.chars().take(start).collect();
    let line = before.matches('\n').count();
    let column = before.chars().rev().take_while(|character| *character != '\n').count();
    let text = source.source.lines().nth(line).unwrap_or_default();
    format!("ERROR: <input>:{}:{}: {message}\n | {text}\n | {}^", line + 1, column + 1, ".".repeat(column))
}

struct Checker<'s> {
    names: Declarations<'s>,
    errors: Vec<(u64, String)>,
    types: Types<'s>,
}

impl<'s> Checker<'s> {
    fn report_error(&mut self, id: u64, message: String) -> Type<'s> {
        self.errors.push((id, message));
        Type::Dyn
    }

    fn resolve_name(&self, name: &str) -> Option<Type<'s>> {
        self.names.iter().rev().find(|(known, _)| known == name).map(|(_, kind)| kind.clone())
    }

    fn type_of(&mut self, expression: &IdedExpr) -> Type<'s> {
        let found = self.found(expression);
        self.types.insert(expression.id, found.clone());
        found
    }

    fn found(&mut self, expression: &IdedExpr) -> Type<'s> {
        let id = expression.id;
        match &expression.expr {
            Expr::Literal(value) => match value {
                LiteralValue::Boolean(_) => Type::Bool,
                LiteralValue::Bytes(_) => Type::Bytes,
                LiteralValue::Double(_) => Type::Double,
                LiteralValue::Int(_) => Type::Int,
                LiteralValue::Null => Type::Null,
                LiteralValue::String(_) => Type::String,
                LiteralValue::UInt(_) => Type::Uint,
            },
            Expr::Ident(name) => {
                let is_type = super::TYPES.contains(&name.as_str());
                let known = self.resolve_name(name).or_else(|| is_type.then_some(Type::Meta));
                known.unwrap_or_else(|| {
                    self.report_error(id, format!("undeclared reference to '{name}' (in container '')"))
                })
            }
            Expr::Select(select) => self.select(id, select),
            Expr::Call(call) => self.call(id, call),
            Expr::Comprehension(over) => self.comprehension(over),
            Expr::List(list) => {
                let items: Vec<Type<'s>> = list.elements.iter().map(|item| self.type_of(item)).collect();
                let is_plain = list.optional_indices.is_empty();
                // An empty list unifies with any list type.
                let item = items.into_iter().reduce(Type::unify).unwrap_or(Type::Null);
                Type::list(if is_plain { item } else { Type::Dyn })
            }
            Expr::Map(map) => {
                let mut keys = Vec::new();
                let mut values = Vec::new();
                for entry in &map.entries {
                    if let EntryExpr::MapEntry(entry) = &entry.expr {
                        // No other type can be a key. This also prevents types from growing exponentially and
                        // exhausting memory.
                        keys.push(match self.type_of(&entry.key) {
                            key @ (Type::Bool | Type::Int | Type::Uint | Type::String) => key,
                            _ => Type::Dyn,
                        });
                        let value = self.type_of(&entry.value);
                        values.push(if entry.optional { Type::Dyn } else { value });
                    }
                }
                let joined =
                    |types: Vec<Type<'s>>| Box::new(types.into_iter().reduce(Type::unify).unwrap_or(Type::Dyn));
                Type::Map(joined(keys), joined(values))
            }
            Expr::Struct(object) => {
                for entry in &object.entries {
                    if let EntryExpr::StructField(field) = &entry.expr {
                        self.type_of(&field.value);
                    }
                }
                let name = &object.type_name;
                if name == "JSONPatch" || name == "Object" || name.starts_with("Object.") {
                    return Type::Named(name.clone());
                }
                self.report_error(id, format!("undeclared reference to '{name}' (in container '')"))
            }
            Expr::Unspecified => Type::Dyn,
        }
    }

    fn select(&mut self, id: u64, select: &SelectExpr) -> Type<'s> {
        if let Some(found) = path(select).and_then(|path| self.resolve_name(&path)) {
            return found;
        }
        let operand = self.type_of(&select.operand);
        let found = self.field(id, operand, &select.field);
        if select.test { Type::Bool } else { found }
    }

    fn field(&mut self, id: u64, operand: Type<'s>, name: &str) -> Type<'s> {
        let undefined = |checker: &mut Self| checker.report_error(id, format!("undefined field '{name}'"));
        match operand {
            Type::Dyn | Type::Meta => Type::Dyn,
            Type::Map(_, value) => *value,
            Type::Optional(inner) => Type::optional(self.field(id, *inner, name)),
            Type::Object(object) => {
                let found = object.fields.iter().find(|(known, _)| known == name).map(|(_, kind)| kind.clone());
                found.unwrap_or_else(|| undefined(self))
            }
            Type::Schema(schema) => schema.0.field(name).unwrap_or_else(|| undefined(self)),
            Type::Named(ref known) if known.starts_with("Object") || known == "JSONPatch" => Type::Dyn,
            other => self.report_error(id, format!("type '{other}' does not support field selection")),
        }
    }

    fn call(&mut self, id: u64, call: &CallExpr) -> Type<'s> {
        let namespace = call.target.as_deref().and_then(|target| match &target.expr {
            Expr::Ident(name) if functions::is_namespace(name) && self.resolve_name(name).is_none() => {
                Some(name.clone())
            }
            _ => None,
        });
        let target = match (&call.target, &namespace) {
            (Some(target), None) => Some(self.type_of(target)),
            _ => None,
        };
        let args: Vec<Type<'s>> = call.args.iter().map(|arg| self.type_of(arg)).collect();
        let name =
            namespace.map_or_else(|| call.func_name.clone(), |namespace| format!("{namespace}.{}", call.func_name));

        if let Some(known) = self.operator(id, call, &args) {
            return known;
        }
        if let ("matches", Some(IdedExpr { id, expr: Expr::Literal(LiteralValue::String(pattern)) })) =
            (name.as_str(), call.args.last())
            && !is_pattern(pattern.inner())
        {
            return self.report_error(*id, "invalid matches argument".into());
        }

        match functions::call(&name, target.as_ref(), &args) {
            Resolution::Returns(found) => found,
            Resolution::Unknown => self.report_error(id, format!("undeclared reference to '{name}' (in container '')")),
            Resolution::NoOverload => self.no_overload(id, &name, target.as_ref(), &args),
        }
    }

    fn no_overload(&mut self, id: u64, name: &str, target: Option<&Type<'s>>, args: &[Type<'s>]) -> Type<'s> {
        let args = args.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let target = target.map(|target| format!("{target}.")).unwrap_or_default();
        self.report_error(id, format!("found no matching overload for '{name}' applied to '{target}({args})'"))
    }

    /// The result type of operators whose operand types depend on each other, or `None` for other calls.
    fn operator(&mut self, id: u64, call: &CallExpr, args: &[Type<'s>]) -> Option<Type<'s>> {
        let is_bool = |kind: &Type<'s>| matches!(kind, Type::Bool | Type::Dyn);
        let is_number = |kind: &Type<'s>| matches!(kind, Type::Int | Type::Uint | Type::Double);
        let name = call.func_name.as_str();

        let (is_valid, found) = match (name, args) {
            (operators::CONDITIONAL, [condition, yes, no]) => {
                (is_bool(condition) && yes.is_compatible(no), yes.clone().unify(no.clone()))
            }
            (operators::LOGICAL_AND | operators::LOGICAL_OR, [left, right]) => {
                (is_bool(left) && is_bool(right), Type::Bool)
            }
            (operators::EQUALS | operators::NOT_EQUALS, [left, right]) => (left.is_compatible(right), Type::Bool),
            (
                operators::LESS | operators::LESS_EQUALS | operators::GREATER | operators::GREATER_EQUALS,
                [left, right],
            ) => (left.is_compatible(right) || is_number(left) && is_number(right), Type::Bool),
            (operators::IN, [item, collection]) => match collection {
                Type::List(element) | Type::Map(element, _) => (element.is_compatible(item), Type::Bool),
                Type::Dyn => (true, Type::Bool),
                _ => (false, Type::Bool),
            },
            (operators::INDEX | operators::OPT_INDEX, [collection, key]) => {
                let (is_valid, found) = check_index(collection, key);
                let wraps = name == operators::OPT_INDEX && !matches!(found, Type::Optional(_));
                (is_valid, if wraps { Type::optional(found) } else { found })
            }
            (operators::OPT_SELECT, [operand, _]) => {
                let field = match &call.args[1].expr {
                    Expr::Literal(LiteralValue::String(field)) => field.inner().to_string(),
                    _ => return Some(Type::Dyn),
                };
                return Some(match self.field(id, operand.clone(), &field) {
                    found @ Type::Optional(_) => found,
                    found => Type::optional(found),
                });
            }
            _ => return None,
        };

        Some(if is_valid { found } else { self.no_overload(id, name, None, args) })
    }

    fn comprehension(&mut self, over: &ComprehensionExpr) -> Type<'s> {
        let range = self.type_of(&over.iter_range);
        let item = match range {
            Type::List(item) => item.or_dyn(),
            Type::Map(key, _) => *key,
            Type::Dyn => Type::Dyn,
            other => {
                let message = format!(
                    "expression of type '{other}' cannot be range of a comprehension (must be list, map, or dynamic)"
                );
                self.report_error(over.iter_range.id, message)
            }
        };

        let init = self.type_of(&over.accu_init);
        let depth = self.names.len();
        self.names.push((over.accu_var.clone(), init.clone()));
        self.names.push((over.iter_var.clone(), item));
        // A `cel.bind` variable has its initializer's type. A loop accumulator has the step's type.
        let binds = matches!(&over.loop_cond.expr, Expr::Literal(LiteralValue::Boolean(goes_on)) if !*goes_on.inner());
        let step = if binds { init } else { self.type_of(&over.loop_step) };

        self.names.truncate(depth);
        self.names.push((over.accu_var.clone(), step));
        let found = self.type_of(&over.result);
        self.names.truncate(depth);
        found
    }
}

/// Whether `collection` can be indexed by `key`, and the element type.
fn check_index<'s>(collection: &Type<'s>, key: &Type<'s>) -> (bool, Type<'s>) {
    match collection {
        Type::List(item) => (matches!(key, Type::Int | Type::Uint | Type::Double | Type::Dyn), item.clone().or_dyn()),
        Type::Map(known, value) => (known.is_compatible(key), (**value).clone()),
        Type::Optional(inner) => {
            let (is_valid, found) = check_index(inner, key);
            (is_valid, Type::optional(found))
        }
        Type::Dyn => (true, Type::Dyn),
        _ => (false, Type::Dyn),
    }
}

/// The dotted path `a.b.c` of a chain of field selections on an identifier.
fn path(select: &SelectExpr) -> Option<String> {
    if select.test {
        return None;
    }
    let before = match &select.operand.expr {
        Expr::Ident(name) => name.clone(),
        Expr::Select(inner) => path(inner)?,
        _ => return None,
    };
    Some(format!("{before}.{}", select.field))
}

#[cfg(test)]
mod tests;
