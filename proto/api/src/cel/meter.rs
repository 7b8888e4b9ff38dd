//! Rewrites a CEL syntax tree for execution, adding cost metering and unescaping field names.
//!
//! - Loops and copies are charged to the budget ([`super::budget`]).
//! - The field `a__dash__b` becomes `a-b`.
//! - `Object.spec{...}` builds a value tagged with its type name.
//!
//! The interpreter has fast paths that recognize the shape of `map`, `filter`, `all` and `exists` loops, so that shape
//! is preserved.

use super::check::is_function;
use super::escape::unescaped;
use cel::IdedExpr;
use cel::common::ast::{CallExpr, ComprehensionExpr, EntryExpr, Expr, LiteralValue, MapEntryExpr, MapExpr, StructExpr};
use cel::common::ast::{IdedEntryExpr, operators};

/// The variable that holds the budget. It is not a valid identifier, so users cannot reference it.
pub(super) const BUDGET: &str = "@budget";

/// Constant-cost functions.
const CONSTANT_COST: [&str; 4] = ["type", "dyn", "hasValue", "value"];
/// Functions that compare list items pairwise.
const QUADRATIC: [&str; 4] = ["distinct", "sets.intersects", "sets.equivalent", "sets.contains"];
/// Functions that cost more than the size of their arguments, with their metered variants.
const EXPENSIVE: [(&str, &str); 5] =
    [("replace", "@replace"), ("join", "@join"), ("matches", "@matches"), ("find", "@find"), ("findAll", "@findAll")];

/// Variable lookup searches every enclosing loop. Each group of this many enclosing loops adds the cost of one
/// iteration.
const LOOPS_PER_SURCHARGE: u32 = 16;

pub(super) fn metered(expression: IdedExpr) -> IdedExpr {
    rewrite(expression, 0)
}

/// Rewrites an expression that is nested in `loops` loops.
fn rewrite(expression: IdedExpr, loops: u32) -> IdedExpr {
    let IdedExpr { id, expr } = expression;
    let expr = match expr {
        Expr::Call(call) => self::call(call, loops),
        Expr::Comprehension(loop_expr) => Expr::Comprehension(Box::new(comprehension(*loop_expr, loops))),
        Expr::List(mut list) => {
            list.elements =
                list.elements.into_iter().map(|item| add_weighing(rewrite(item, loops), "@weigh")).collect();
            Expr::List(list)
        }
        Expr::Map(map) => {
            Expr::Map(MapExpr { entries: map.entries.into_iter().map(|item| entry(item, loops)).collect() })
        }
        Expr::Select(mut select) => {
            select.operand = Box::new(rewrite(*select.operand, loops));
            select.field = unescaped(&select.field);
            Expr::Select(select)
        }
        Expr::Struct(object) => construction(object, loops),
        other => other,
    };
    IdedExpr { id, expr }
}

fn entry(entry: IdedEntryExpr, loops: u32) -> IdedEntryExpr {
    let expr = match entry.expr {
        EntryExpr::MapEntry(pair) => EntryExpr::MapEntry(MapEntryExpr {
            key: rewrite(pair.key, loops),
            value: add_weighing(rewrite(pair.value, loops), "@weigh"),
            optional: pair.optional,
        }),
        field @ EntryExpr::StructField(_) => field,
    };
    IdedEntryExpr { id: entry.id, expr }
}

/// Rewrites `Object.spec{replicas: 3}` to a constructor call.
fn construction(object: StructExpr, loops: u32) -> Expr {
    let field = |item: IdedEntryExpr| match item.expr {
        EntryExpr::StructField(field) => {
            let key = literal(LiteralValue::String(unescaped(&field.field).into()));
            let value = add_weighing(rewrite(field.value, loops), "@weigh");
            let expr = EntryExpr::MapEntry(MapEntryExpr { key, value, optional: field.optional });
            IdedEntryExpr { id: item.id, expr }
        }
        EntryExpr::MapEntry(_) => entry(item, loops),
    };
    let fields = Expr::Map(MapExpr { entries: object.entries.into_iter().map(field).collect() });
    call_expr("@object", vec![literal(LiteralValue::String(object.type_name.into())), without_id(fields)])
}

fn call(mut call: CallExpr, loops: u32) -> Expr {
    call.target = call.target.map(|target| Box::new(rewrite(*target, loops)));
    call.args = call.args.into_iter().map(|arg| rewrite(arg, loops)).collect();

    match call.func_name.as_str() {
        operators::OPT_SELECT => {
            if let Some(Expr::Literal(LiteralValue::String(field))) = call.args.get_mut(1).map(|field| &mut field.expr)
            {
                *field = unescaped(field.inner()).into();
            }
            Expr::Call(call)
        }
        operators::ADD => {
            let is_accumulator =
                matches!(&call.args[..], [IdedExpr { expr: Expr::Ident(name), .. }, _] if name.starts_with('@'));
            let is_number = call.args.iter().any(|arg| is_scalar(&arg.expr));
            let sum = without_id(Expr::Call(call));
            if is_accumulator || is_number { sum.expr } else { add_weighing(sum, "@weigh").expr }
        }
        operators::EQUALS
        | operators::NOT_EQUALS
        | operators::IN
        | operators::LESS
        | operators::LESS_EQUALS
        | operators::GREATER
        | operators::GREATER_EQUALS => {
            let has_literal_operand =
                call.func_name != operators::IN && call.args.iter().any(|arg| matches!(arg.expr, Expr::Literal(_)));
            if !has_literal_operand {
                call.args = call.args.into_iter().map(|arg| add_weighing(arg, "@weigh")).collect();
            }
            Expr::Call(call)
        }
        name if name.starts_with(['_', '@', '!', '-']) || CONSTANT_COST.contains(&name) => Expr::Call(call),
        _ => function(call),
    }
}

/// Rewrites a named function call, charging for the size of every argument.
fn function(mut call: CallExpr) -> Expr {
    let target = call.target.as_deref().and_then(|target| match &target.expr {
        Expr::Ident(namespace) => Some(format!("{namespace}.{}", call.func_name)).filter(|name| is_function(name)),
        _ => None,
    });
    let meter = match target.as_deref().unwrap_or(&call.func_name) {
        name if QUADRATIC.contains(&name) => "@square",
        "size" => "@text",
        _ => "@weigh",
    };

    call.args = call.args.into_iter().map(|arg| add_weighing(arg, meter)).collect();
    if target.is_none() {
        let meter = if call.func_name == "check" { "@ruling" } else { meter };
        call.target = call.target.map(|target| Box::new(add_weighing(*target, meter)));
        if let Some((_, metered_name)) = EXPENSIVE.iter().find(|(name, _)| *name == call.func_name) {
            call.func_name = (*metered_name).to_string();
            call.args.push(without_id(Expr::Ident(BUDGET.into())));
        }
    }

    // The argument is only a number, so charge for the resulting list.
    if target.as_deref() == Some("lists.range") {
        add_weighing(without_id(Expr::Call(call)), meter).expr
    } else {
        Expr::Call(call)
    }
}

fn comprehension(mut comprehension: ComprehensionExpr, loops: u32) -> ComprehensionExpr {
    let item_cost = literal(LiteralValue::Int(
        i64::from(nodes(&comprehension.loop_step) * (1 + loops / LOOPS_PER_SURCHARGE)).into(),
    ));

    comprehension.accu_init = rewrite(comprehension.accu_init, loops);
    comprehension.iter_range = rewrite(comprehension.iter_range, loops);
    comprehension.loop_step = rewrite(comprehension.loop_step, loops + 1);
    comprehension.result = rewrite(comprehension.result, loops + 1);

    match comprehension.loop_cond.expr {
        // `cel.bind`: a comprehension with no iterations.
        Expr::Literal(LiteralValue::Boolean(ref should_continue)) if !*should_continue.inner() => {}
        Expr::Literal(_) => comprehension.iter_range = charge_call("@turns", vec![item_cost, comprehension.iter_range]),
        _ => {
            comprehension.loop_cond = charge_call("@turn", vec![item_cost, comprehension.loop_cond]);
            comprehension.iter_range = add_weighing(comprehension.iter_range, "@weigh");
        }
    }
    comprehension
}

/// Counts the nodes of an expression, excluding nested loop bodies, which are charged separately.
fn nodes(expression: &IdedExpr) -> u32 {
    let total_nodes = |parts: &[IdedExpr]| parts.iter().map(nodes).sum::<u32>();
    1 + match &expression.expr {
        Expr::Call(call) => call.target.as_deref().map_or(0, nodes) + total_nodes(&call.args),
        Expr::List(list) => total_nodes(&list.elements),
        Expr::Select(select) => nodes(&select.operand),
        Expr::Comprehension(comprehension) => nodes(&comprehension.accu_init) + nodes(&comprehension.result),
        Expr::Map(map) => map.entries.iter().map(|entry| entry_nodes(&entry.expr)).sum(),
        Expr::Struct(object) => object.entries.iter().map(|entry| entry_nodes(&entry.expr)).sum(),
        _ => 0,
    }
}

fn entry_nodes(entry: &EntryExpr) -> u32 {
    match entry {
        EntryExpr::MapEntry(entry) => nodes(&entry.key) + nodes(&entry.value),
        EntryExpr::StructField(field) => nodes(&field.value),
    }
}

fn is_scalar(expr: &Expr) -> bool {
    use LiteralValue::{Double, Int, UInt};
    matches!(expr, Expr::Literal(Int(_) | Double(_) | UInt(_)))
}

fn add_weighing(expression: IdedExpr, function: &str) -> IdedExpr {
    if matches!(expression.expr, Expr::Literal(_)) { expression } else { charge_call(function, vec![expression]) }
}

fn charge_call(function: &str, args: Vec<IdedExpr>) -> IdedExpr {
    let budget = without_id(Expr::Ident(BUDGET.into()));
    without_id(call_expr(function, std::iter::once(budget).chain(args).collect()))
}

fn call_expr(function: &str, args: Vec<IdedExpr>) -> Expr {
    Expr::Call(CallExpr { func_name: function.into(), target: None, args })
}

fn literal(value: LiteralValue) -> IdedExpr {
    without_id(Expr::Literal(value))
}

fn without_id(expr: Expr) -> IdedExpr {
    IdedExpr { id: 0, expr }
}
