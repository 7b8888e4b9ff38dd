//! An expression as it is carried out: with what it costs written into it, and in the words of the objects.
//!
//! - Loops and copies pay out of the budget ([`super::budget`]).
//! - A member that is written as `a__dash__b` is the member `a-b`.
//! - `Object.spec{...}` makes a value that knows which part of an object it is.
//!
//! The interpreter knows the loops of `map`, `filter`, `all` and `exists` by their form, and is quick only with those: the form stays.

use super::check::is_function;
use super::escape::unescaped;
use cel::IdedExpr;
use cel::common::ast::{CallExpr, ComprehensionExpr, EntryExpr, Expr, LiteralValue, MapEntryExpr, MapExpr, StructExpr};
use cel::common::ast::{IdedEntryExpr, operators};

/// The name by which an expression finds its budget. Nobody can write it.
pub(super) const BUDGET: &str = "@budget";

/// Functions that cost the same whatever they are given.
const FREE: [&str; 4] = ["type", "dyn", "hasValue", "value"];
/// Functions that compare all items of a list with each other.
const QUADRATIC: [&str; 4] = ["distinct", "sets.intersects", "sets.equivalent", "sets.contains"];
/// Functions that cost more than it takes to look at what they are given, and their twins that pay for it.
const DEAR: [(&str, &str); 5] =
    [("replace", "@replace"), ("join", "@join"), ("matches", "@matches"), ("find", "@find"), ("findAll", "@findAll")];

/// Expressions are looked for names in all loops around them: so many of those make a turn cost as much again.
const LOOPS_AS_A_TURN: u32 = 16;

pub(super) fn metered(expression: IdedExpr) -> IdedExpr {
    within(expression, 0)
}

/// An expression with so many loops around it.
fn within(expression: IdedExpr, loops: u32) -> IdedExpr {
    let IdedExpr { id, expr } = expression;
    let expr = match expr {
        Expr::Call(call) => self::call(call, loops),
        Expr::Comprehension(over) => Expr::Comprehension(Box::new(comprehension(*over, loops))),
        Expr::List(mut list) => {
            list.elements = list.elements.into_iter().map(|item| weighed(within(item, loops), "@weigh")).collect();
            Expr::List(list)
        }
        Expr::Map(map) => {
            Expr::Map(MapExpr { entries: map.entries.into_iter().map(|one| entry(one, loops)).collect() })
        }
        Expr::Select(mut select) => {
            select.operand = Box::new(within(*select.operand, loops));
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
        EntryExpr::MapEntry(one) => EntryExpr::MapEntry(MapEntryExpr {
            key: within(one.key, loops),
            value: weighed(within(one.value, loops), "@weigh"),
            optional: one.optional,
        }),
        field @ EntryExpr::StructField(_) => field,
    };
    IdedEntryExpr { id: entry.id, expr }
}

/// `Object.spec{replicas: 3}` as a call that makes the value.
fn construction(object: StructExpr, loops: u32) -> Expr {
    let field = |one: IdedEntryExpr| match one.expr {
        EntryExpr::StructField(field) => {
            let key = literal(LiteralValue::String(unescaped(&field.field).into()));
            let value = weighed(within(field.value, loops), "@weigh");
            let expr = EntryExpr::MapEntry(MapEntryExpr { key, value, optional: field.optional });
            IdedEntryExpr { id: one.id, expr }
        }
        EntryExpr::MapEntry(_) => entry(one, loops),
    };
    let fields = Expr::Map(MapExpr { entries: object.entries.into_iter().map(field).collect() });
    called("@object", vec![literal(LiteralValue::String(object.type_name.into())), bare(fields)])
}

fn call(mut call: CallExpr, loops: u32) -> Expr {
    call.target = call.target.map(|target| Box::new(within(*target, loops)));
    call.args = call.args.into_iter().map(|arg| within(arg, loops)).collect();
    match call.func_name.as_str() {
        operators::OPT_SELECT => {
            if let Some(Expr::Literal(LiteralValue::String(field))) = call.args.get_mut(1).map(|field| &mut field.expr)
            {
                *field = unescaped(field.inner()).into();
            }
            Expr::Call(call)
        }
        operators::ADD => {
            let is_loop =
                matches!(&call.args[..], [IdedExpr { expr: Expr::Ident(name), .. }, _] if name.starts_with('@'));
            let is_number = call.args.iter().any(|arg| is_scalar(&arg.expr));
            let sum = bare(Expr::Call(call));
            if is_loop || is_number { sum.expr } else { weighed(sum, "@weigh").expr }
        }
        operators::EQUALS
        | operators::NOT_EQUALS
        | operators::IN
        | operators::LESS
        | operators::LESS_EQUALS
        | operators::GREATER
        | operators::GREATER_EQUALS => {
            let is_short =
                call.func_name != operators::IN && call.args.iter().any(|arg| matches!(arg.expr, Expr::Literal(_)));
            if !is_short {
                call.args = call.args.into_iter().map(|arg| weighed(arg, "@weigh")).collect();
            }
            Expr::Call(call)
        }
        name if name.starts_with(['_', '@', '!', '-']) || FREE.contains(&name) => Expr::Call(call),
        _ => function(call),
    }
}

/// A function with a name: it looks at all that it is given.
fn function(mut call: CallExpr) -> Expr {
    let target = call.target.as_deref().and_then(|target| match &target.expr {
        Expr::Ident(space) => Some(format!("{space}.{}", call.func_name)).filter(|name| is_function(name)),
        _ => None,
    });
    let by = match target.as_deref().unwrap_or(&call.func_name) {
        name if QUADRATIC.contains(&name) => "@square",
        "size" => "@text",
        _ => "@weigh",
    };
    call.args = call.args.into_iter().map(|arg| weighed(arg, by)).collect();
    if target.is_none() {
        let by = if call.func_name == "check" { "@ruling" } else { by };
        call.target = call.target.map(|target| Box::new(weighed(*target, by)));
        if let Some((_, twin)) = DEAR.iter().find(|(name, _)| *name == call.func_name) {
            call.func_name = (*twin).to_string();
            call.args.push(bare(Expr::Ident(BUDGET.into())));
        }
    }
    // A list out of nothing but a number.
    if target.as_deref() == Some("lists.range") { weighed(bare(Expr::Call(call)), by).expr } else { Expr::Call(call) }
}

fn comprehension(mut over: ComprehensionExpr, loops: u32) -> ComprehensionExpr {
    let each = literal(LiteralValue::Int(i64::from(nodes(&over.loop_step) * (1 + loops / LOOPS_AS_A_TURN)).into()));
    over.accu_init = within(over.accu_init, loops);
    over.iter_range = within(over.iter_range, loops);
    over.loop_step = within(over.loop_step, loops + 1);
    over.result = within(over.result, loops + 1);
    match over.loop_cond.expr {
        // A value that is given a name, by a loop without a turn.
        Expr::Literal(LiteralValue::Boolean(ref goes_on)) if !*goes_on.inner() => {}
        Expr::Literal(_) => over.iter_range = paying("@turns", vec![each, over.iter_range]),
        _ => {
            over.loop_cond = paying("@turn", vec![each, over.loop_cond]);
            over.iter_range = weighed(over.iter_range, "@weigh");
        }
    }
    over
}

/// How much there is to do in an expression, loops in it aside: they pay for themselves.
fn nodes(expression: &IdedExpr) -> u32 {
    let all = |parts: &[IdedExpr]| parts.iter().map(nodes).sum::<u32>();
    1 + match &expression.expr {
        Expr::Call(call) => call.target.as_deref().map_or(0, nodes) + all(&call.args),
        Expr::List(list) => all(&list.elements),
        Expr::Select(select) => nodes(&select.operand),
        Expr::Comprehension(over) => nodes(&over.accu_init) + nodes(&over.result),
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

fn weighed(expression: IdedExpr, by: &str) -> IdedExpr {
    if matches!(expression.expr, Expr::Literal(_)) { expression } else { paying(by, vec![expression]) }
}

fn paying(function: &str, args: Vec<IdedExpr>) -> IdedExpr {
    let budget = bare(Expr::Ident(BUDGET.into()));
    bare(called(function, std::iter::once(budget).chain(args).collect()))
}

fn called(function: &str, args: Vec<IdedExpr>) -> Expr {
    Expr::Call(CallExpr { func_name: function.into(), target: None, args })
}

fn literal(value: LiteralValue) -> IdedExpr {
    bare(Expr::Literal(value))
}

fn bare(expr: Expr) -> IdedExpr {
    IdedExpr { id: 0, expr }
}
