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
/// Returns the error messages with source positions.
pub(super) fn check<'s>(
    expression: &IdedExpr,
    source: &SourceInfo,
    declarations: &Declarations<'s>,
) -> Result<(Type<'s>, Types<'s>), String> {
    let mut checker = Checker { declarations: declarations.clone(), errors: Vec::new(), types: Types::new() };
    let result_type = checker.type_of(expression);
    if checker.errors.is_empty() {
        return Ok((result_type, checker.types));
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
    let preceding_text: String = source.source.chars().take(start).collect();
    let line = preceding_text.matches('\n').count();
    let column = preceding_text.chars().rev().take_while(|character| *character != '\n').count();
    let text = source.source.lines().nth(line).unwrap_or_default();
    format!("ERROR: <input>:{}:{}: {message}\n | {text}\n | {}^", line + 1, column + 1, ".".repeat(column))
}

struct Checker<'s> {
    declarations: Declarations<'s>,
    errors: Vec<(u64, String)>,
    types: Types<'s>,
}

impl<'s> Checker<'s> {
    fn report_error(&mut self, id: u64, message: String) -> Type<'s> {
        self.errors.push((id, message));
        Type::Dyn
    }

    fn resolve_name(&self, name: &str) -> Option<Type<'s>> {
        self.declarations.iter().rev().find(|(declared_name, _)| declared_name == name).map(|(_, kind)| kind.clone())
    }

    fn type_of(&mut self, expression: &IdedExpr) -> Type<'s> {
        let result_type = self.infer(expression);
        self.types.insert(expression.id, result_type.clone());
        result_type
    }

    fn infer(&mut self, expression: &IdedExpr) -> Type<'s> {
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
                let resolved = self.resolve_name(name).or_else(|| is_type.then_some(Type::Meta));
                resolved.unwrap_or_else(|| {
                    self.report_error(id, format!("undeclared reference to '{name}' (in container '')"))
                })
            }
            Expr::Select(select) => self.select(id, select),
            Expr::Call(call) => self.call(id, call),
            Expr::Comprehension(comprehension) => self.comprehension(comprehension),
            Expr::List(list) => {
                let items: Vec<Type<'s>> = list.elements.iter().map(|item| self.type_of(item)).collect();
                let has_no_optionals = list.optional_indices.is_empty();
                // An empty list unifies with any list type.
                let item = items.into_iter().reduce(Type::unify).unwrap_or(Type::Null);
                Type::list(if has_no_optionals { item } else { Type::Dyn })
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
                let common_type =
                    |types: Vec<Type<'s>>| Box::new(types.into_iter().reduce(Type::unify).unwrap_or(Type::Dyn));
                Type::Map(common_type(keys), common_type(values))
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
        if let Some(result_type) = path(select).and_then(|path| self.resolve_name(&path)) {
            return result_type;
        }
        let operand = self.type_of(&select.operand);
        let result_type = self.field(id, operand, &select.field);
        if select.test { Type::Bool } else { result_type }
    }

    fn field(&mut self, id: u64, operand: Type<'s>, name: &str) -> Type<'s> {
        let undefined = |checker: &mut Self| checker.report_error(id, format!("undefined field '{name}'"));
        match operand {
            Type::Dyn | Type::Meta => Type::Dyn,
            Type::Map(_, value) => *value,
            Type::Optional(inner) => Type::optional(self.field(id, *inner, name)),
            Type::Object(object) => {
                let field_type = object.fields.iter().find(|(field, _)| field == name).map(|(_, kind)| kind.clone());
                field_type.unwrap_or_else(|| undefined(self))
            }
            Type::Schema(schema) => schema.0.field(name).unwrap_or_else(|| undefined(self)),
            Type::Named(ref type_name) if type_name.starts_with("Object") || type_name == "JSONPatch" => Type::Dyn,
            other => self.report_error(id, format!("a value of type '{other}' has no fields")),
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

        if let Some(result_type) = self.operator(id, call, &args) {
            return result_type;
        }
        if let ("matches", Some(IdedExpr { id, expr: Expr::Literal(LiteralValue::String(pattern)) })) =
            (name.as_str(), call.args.last())
            && !is_pattern(pattern.inner())
        {
            return self.report_error(*id, "invalid matches argument".into());
        }

        match functions::call(&name, target.as_ref(), &args) {
            Resolution::Returns(result_type) => result_type,
            Resolution::Unknown => self.report_error(id, format!("undeclared reference to '{name}' (in container '')")),
            Resolution::NoOverload => self.no_overload(id, &name, target.as_ref(), &args),
        }
    }

    fn no_overload(&mut self, id: u64, name: &str, target: Option<&Type<'s>>, args: &[Type<'s>]) -> Type<'s> {
        let args = args.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let target = target.map(|target| format!("{target}.")).unwrap_or_default();
        self.report_error(id, format!("no overload of '{name}' takes '{target}({args})'"))
    }

    /// The result type of operators whose operand types depend on each other, or `None` for other calls.
    fn operator(&mut self, id: u64, call: &CallExpr, args: &[Type<'s>]) -> Option<Type<'s>> {
        let is_bool = |kind: &Type<'s>| matches!(kind, Type::Bool | Type::Dyn);
        let is_number = |kind: &Type<'s>| matches!(kind, Type::Int | Type::Uint | Type::Double);
        let name = call.func_name.as_str();

        let (is_valid, result_type) = match (name, args) {
            (operators::CONDITIONAL, [condition, if_true, if_false]) => {
                (is_bool(condition) && if_true.is_compatible(if_false), if_true.clone().unify(if_false.clone()))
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
                let (is_valid, result_type) = check_index(collection, key);
                let needs_optional = name == operators::OPT_INDEX && !matches!(result_type, Type::Optional(_));
                (is_valid, if needs_optional { Type::optional(result_type) } else { result_type })
            }
            (operators::OPT_SELECT, [operand, _]) => {
                let field = match &call.args[1].expr {
                    Expr::Literal(LiteralValue::String(field)) => field.inner().to_string(),
                    _ => return Some(Type::Dyn),
                };
                return Some(match self.field(id, operand.clone(), &field) {
                    result_type @ Type::Optional(_) => result_type,
                    result_type => Type::optional(result_type),
                });
            }
            _ => return None,
        };

        Some(if is_valid { result_type } else { self.no_overload(id, name, None, args) })
    }

    fn comprehension(&mut self, comprehension: &ComprehensionExpr) -> Type<'s> {
        let range = self.type_of(&comprehension.iter_range);
        let item = match range {
            Type::List(item) => item.or_dyn(),
            Type::Map(key, _) => *key,
            Type::Dyn => Type::Dyn,
            other => {
                let message = format!("only a list or a map can be iterated, not '{other}'");
                self.report_error(comprehension.iter_range.id, message)
            }
        };

        let init = self.type_of(&comprehension.accu_init);
        let depth = self.declarations.len();
        self.declarations.push((comprehension.accu_var.clone(), init.clone()));
        self.declarations.push((comprehension.iter_var.clone(), item));
        // A `cel.bind` variable has its initializer's type. A loop accumulator has the step's type.
        let condition = &comprehension.loop_cond.expr;
        let is_binding = matches!(condition, Expr::Literal(LiteralValue::Boolean(value)) if !*value.inner());
        let step = if is_binding { init } else { self.type_of(&comprehension.loop_step) };

        self.declarations.truncate(depth);
        self.declarations.push((comprehension.accu_var.clone(), step));
        let result_type = self.type_of(&comprehension.result);
        self.declarations.truncate(depth);
        result_type
    }
}

/// Whether `collection` can be indexed by `key`, and the element type.
fn check_index<'s>(collection: &Type<'s>, key: &Type<'s>) -> (bool, Type<'s>) {
    match collection {
        Type::List(item) => (matches!(key, Type::Int | Type::Uint | Type::Double | Type::Dyn), item.clone().or_dyn()),
        Type::Map(key_type, value) => (key_type.is_compatible(key), (**value).clone()),
        Type::Optional(inner) => {
            let (is_valid, element_type) = check_index(inner, key);
            (is_valid, Type::optional(element_type))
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
    let parent = match &select.operand.expr {
        Expr::Ident(name) => name.clone(),
        Expr::Select(inner) => path(inner)?,
        _ => return None,
    };
    Some(format!("{parent}.{}", select.field))
}

#[cfg(test)]
mod tests;
