//! CEL macros for two-variable comprehensions, such as `{'a': 1}.all(key, value, value > 0)`, and `cel.bind`.
//!
//! The interpreter supports only one loop variable, so the macros iterate over pairs and bind both names in the loop
//! body.
//!
//! Source: Kubernetes documentation, "CEL options, language features, and libraries" (two-variable comprehensions).

use super::Item;
use super::budget::take;
use cel::common::ast::{CallExpr, ComprehensionExpr, Expr, ListExpr, LiteralValue, operators};
use cel::common::types::{CelInt, CelList, CelMap, CelMapKey, DYN_TYPE, LIST_TYPE};
use cel::common::value::{CowVal, Val};
use cel::parser::{Macro, MacroExprHelper};
use cel::{DeclarationError, Env, ExecutionError, IdedExpr, ParseError};
use std::collections::HashMap;

const PAIR: &str = "@pair";
const RESULT: &str = "@result";

pub(super) fn extension(env: &mut Env) -> Result<(), DeclarationError> {
    env.add_overload("@pairs", "@pairs", vec![DYN_TYPE], pairs)?;
    env.add_overload("@map", "@map", vec![LIST_TYPE], map_of_pairs)?;
    env.add_overload("@merged", "@merged", vec![LIST_TYPE], merged)?;

    for (name, loop_kind) in
        [("all", Loop::All), ("exists", Loop::Exists), ("exists_one", Loop::One), ("existsOne", Loop::One)]
    {
        env.add_macro(two_variable_macro(name, 3, loop_kind))?;
    }
    for (name, loop_kind) in
        [("transformList", Loop::List), ("transformMap", Loop::Map), ("transformMapEntry", Loop::Entries)]
    {
        env.add_macro(two_variable_macro(name, 3, loop_kind))?;
        env.add_macro(two_variable_macro(name, 4, loop_kind))?;
    }

    env.add_macro(Macro::receiver("bind", 3, |helper, target, args| {
        if !target.as_ref().is_some_and(|target| matches!(&target.expr, Expr::Ident(name) if name == "cel")) {
            return Ok(None);
        }
        let Ok([name, value, body]) = <[IdedExpr; 3]>::try_from(std::mem::take(args)) else { return Ok(None) };
        let name = variable_name(helper, name)?;
        Ok(Some(bound(helper, name, value, body)))
    }))?;
    Ok(())
}

/// Expands `cel.bind(name, value, body)` to a comprehension with no iterations.
fn bound(helper: &mut MacroExprHelper<'_>, name: String, value: IdedExpr, body: IdedExpr) -> IdedExpr {
    let comprehension = ComprehensionExpr {
        iter_range: helper.next_expr(Expr::List(ListExpr::new(Vec::new()))),
        iter_var: "@none".into(),
        iter_var2: None,
        loop_cond: helper.next_expr(Expr::Literal(LiteralValue::Boolean(false.into()))),
        loop_step: helper.next_expr(Expr::Ident(name.clone())),
        accu_var: name,
        accu_init: value,
        result: body,
    };
    helper.next_expr(Expr::Comprehension(Box::new(comprehension)))
}

#[derive(Clone, Copy)]
enum Loop {
    All,
    Exists,
    One,
    List,
    Map,
    Entries,
}

fn two_variable_macro(name: &str, args: usize, loop_kind: Loop) -> Macro {
    Macro::receiver(name, args, move |helper, target, args| {
        let Some(range) = target.take() else { return Ok(None) };
        let mut args = std::mem::take(args).into_iter();
        let mut next = || args.next().unwrap_or_default();
        let names = [variable_name(helper, next())?, variable_name(helper, next())?];
        let first = next();
        let second = args.next();
        let mut builder = ComprehensionBuilder { helper, names };
        let range = builder.call("@pairs", vec![range]);
        Ok(Some(builder.expand(loop_kind, range, first, second)))
    })
}

fn variable_name(helper: &MacroExprHelper<'_>, arg: IdedExpr) -> Result<String, ParseError> {
    match arg.expr {
        Expr::Ident(name) => Ok(name),
        _ => Err(helper.new_error(arg.id, "expected the name of a variable")),
    }
}

struct ComprehensionBuilder<'h, 'e> {
    helper: &'h mut MacroExprHelper<'e>,
    names: [String; 2],
}

impl ComprehensionBuilder<'_, '_> {
    fn expand(&mut self, loop_kind: Loop, range: IdedExpr, first: IdedExpr, second: Option<IdedExpr>) -> IdedExpr {
        match loop_kind {
            Loop::All => self.fold(range, first, true),
            Loop::Exists => self.fold(range, first, false),
            Loop::One => {
                let one = self.literal(LiteralValue::Int(1.into()));
                let matches = self.collect(range, Some(first), one);
                let count = self.call("size", vec![matches]);
                let one = self.literal(LiteralValue::Int(1.into()));
                self.call(operators::EQUALS, vec![count, one])
            }
            Loop::List | Loop::Map | Loop::Entries => {
                let (filter, element) = match second {
                    Some(element) => (Some(first), element),
                    None => (None, first),
                };
                let element = self.bind_variables(element);
                let element = if matches!(loop_kind, Loop::Map) {
                    let key = self.part(0);
                    self.helper.next_expr(Expr::List(ListExpr::new(vec![key, element])))
                } else {
                    element
                };

                let matches = self.collect(range, filter, element);
                match loop_kind {
                    Loop::Map => self.call("@map", vec![matches]),
                    Loop::Entries => self.call("@merged", vec![matches]),
                    _ => matches,
                }
            }
        }
    }

    /// `all` and `exists`.
    fn fold(&mut self, range: IdedExpr, predicate: IdedExpr, is_universal: bool) -> IdedExpr {
        let predicate = self.bind_variables(predicate);
        let accumulator = self.ident(RESULT);
        let result_so_far = self.ident(RESULT);
        let step = self.call(
            if is_universal { operators::LOGICAL_AND } else { operators::LOGICAL_OR },
            vec![accumulator, predicate],
        );
        let keep_going =
            if is_universal { result_so_far } else { self.call(operators::LOGICAL_NOT, vec![result_so_far]) };
        let condition = self.call(operators::NOT_STRICTLY_FALSE, vec![keep_going]);
        let init = self.literal(LiteralValue::Boolean(is_universal.into()));
        self.comprehension(range, [init, condition, step])
    }

    /// Collects `element` for each iteration that passes the filter.
    fn collect(&mut self, range: IdedExpr, filter: Option<IdedExpr>, element: IdedExpr) -> IdedExpr {
        let item = self.helper.next_expr(Expr::List(ListExpr::new(vec![element])));
        let accumulator = self.ident(RESULT);
        let mut step = self.call(operators::ADD, vec![accumulator, item]);
        if let Some(filter) = filter {
            let filter = self.bind_variables(filter);
            let otherwise = self.ident(RESULT);
            step = self.call(operators::CONDITIONAL, vec![filter, step, otherwise]);
        }

        let init = self.helper.next_expr(Expr::List(ListExpr::new(Vec::new())));
        let condition = self.literal(LiteralValue::Boolean(true.into()));
        self.comprehension(range, [init, condition, step])
    }

    fn comprehension(&mut self, range: IdedExpr, [init, condition, step]: [IdedExpr; 3]) -> IdedExpr {
        let result = self.ident(RESULT);
        self.helper.next_expr(Expr::Comprehension(Box::new(ComprehensionExpr {
            iter_range: range,
            iter_var: PAIR.into(),
            iter_var2: None,
            accu_var: RESULT.into(),
            accu_init: init,
            loop_cond: condition,
            loop_step: step,
            result,
        })))
    }

    /// Wraps a loop body so that both loop variables are bound.
    fn bind_variables(&mut self, expression: IdedExpr) -> IdedExpr {
        let mut body = expression;
        for (index, name) in self.names.clone().into_iter().enumerate().rev() {
            let value = self.part(index);
            body = bound(self.helper, name, value, body);
        }
        body
    }

    fn part(&mut self, index: usize) -> IdedExpr {
        let pair = self.ident(PAIR);
        let index = self.literal(LiteralValue::Int(i64::from(index > 0).into()));
        self.call(operators::INDEX, vec![pair, index])
    }

    fn call(&mut self, function: &str, args: Vec<IdedExpr>) -> IdedExpr {
        self.helper.next_expr(Expr::Call(CallExpr { func_name: function.into(), target: None, args }))
    }

    fn ident(&mut self, name: &str) -> IdedExpr {
        self.helper.next_expr(Expr::Ident(name.into()))
    }

    fn literal(&mut self, value: LiteralValue) -> IdedExpr {
        self.helper.next_expr(Expr::Literal(value))
    }
}

fn list<'b, 'v>(items: Vec<Box<dyn Val + 'v>>) -> CowVal<'b, 'v> {
    CowVal::owned(CelList::from(items))
}

/// Returns index-item pairs for a list, or key-value pairs sorted by key for a map.
fn pairs<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [collection] = take(args)?;
    let pair = |key: Box<dyn Val + 'v>, value: &Item<'v>| {
        Box::new(CelList::from(vec![key, value.clone()])) as Box<dyn Val + 'v>
    };

    if let Some(items) = collection.downcast_ref::<CelList<'v>>() {
        let numbered = items.inner().iter().zip(0_i64..);
        return Ok(list(numbered.map(|(item, index)| pair(Box::new(CelInt::from(index)), item)).collect()));
    }

    let members = collection.downcast_ref::<CelMap<'v>>();
    let members =
        members.ok_or_else(|| ExecutionError::no_such_overload("all", vec![collection.get_type().name().into()]))?;
    let mut members: Vec<_> = members.inner().iter().collect();
    members.sort_by(|a, b| a.0.cmp(b.0));
    Ok(list(members.into_iter().map(|(key, value)| pair(key.inner().clone_as_boxed(), value)).collect()))
}

/// Builds a map from pairs.
fn map_of_pairs<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [entries] = take(args)?;
    let entries = entries.downcast_ref::<CelList<'v>>().ok_or_else(ExecutionError::missing_argument_or_target)?;
    let entry = |pair: &Item<'v>| -> Result<(CelMapKey<'v>, Box<dyn Val + 'v>), ExecutionError> {
        match pair.downcast_ref::<CelList<'v>>().map(CelList::inner) {
            Some([key, value]) => Ok((key.clone().try_into()?, value.clone())),
            _ => Err(ExecutionError::missing_argument_or_target()),
        }
    };
    let entries = entries.inner().iter().map(entry).collect::<Result<HashMap<_, _>, _>>()?;
    Ok(CowVal::owned(CelMap::from(entries)))
}

/// Merges maps. Duplicate keys are an error.
fn merged<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [entries] = take(args)?;
    let entries = entries.downcast_ref::<CelList<'v>>().ok_or_else(ExecutionError::missing_argument_or_target)?;
    let mut out: HashMap<CelMapKey<'v>, Box<dyn Val + 'v>> = HashMap::new();
    for members in entries.inner() {
        let members = members.downcast_ref::<CelMap<'v>>().ok_or_else(ExecutionError::missing_argument_or_target)?;
        for (key, value) in members.inner() {
            if out.insert(key.clone(), value.clone()).is_some() {
                return Err(ExecutionError::function_error("transformMapEntry", "insert failed: key already exists"));
            }
        }
    }
    Ok(CowVal::owned(CelMap::from(out)))
}
