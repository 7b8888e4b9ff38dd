//! CEL list library: `isSorted`, `sum`, `min`, `max`, `indexOf` and `lastIndexOf`.

use super::function_error;
use crate::cel::Item;
use crate::cel::budget::take;
use cel::common::types::{CelInt, CelList, DYN_TYPE, LIST_TYPE};
use cel::common::value::{CowVal, Val};
use cel::{DeclarationError, Env, ExecutionError, Value};
use std::cmp::Ordering;

pub(super) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    for (name, id, function) in [
        ("isSorted", "list.isSorted()", is_sorted as cel::common::functions::Function),
        ("sum", "list.sum()", sum),
        ("min", "list.min()", min),
        ("max", "list.max()", max),
    ] {
        env.add_member_overload(name, id, LIST_TYPE, vec![], function)?;
    }
    env.add_member_overload("indexOf", "list.indexOf(dyn)", LIST_TYPE, vec![DYN_TYPE], index_of)?;
    env.add_member_overload("lastIndexOf", "list.lastIndexOf(dyn)", LIST_TYPE, vec![DYN_TYPE], last_index_of)
}

#[derive(Clone, Copy)]
enum Occurrence {
    First,
    Last,
}

fn position<'b, 'v>(args: Vec<CowVal<'b, 'v>>, occurrence: Occurrence) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [list, needle] = take(args)?;
    let items: &CelList<'_> = list.downcast_ref().ok_or_else(ExecutionError::missing_argument_or_target)?;
    let is_match = |item: &Item<'_>| item.equals(&*needle);
    let index = match occurrence {
        Occurrence::First => items.inner().iter().position(is_match),
        Occurrence::Last => items.inner().iter().rposition(is_match),
    };
    Ok(CowVal::owned(CelInt::from(index.and_then(|index| i64::try_from(index).ok()).unwrap_or(-1))))
}

fn index_of<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    position(args, Occurrence::First)
}

fn last_index_of<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    position(args, Occurrence::Last)
}

/// The items of the receiver list.
fn items(args: &[CowVal<'_, '_>]) -> Result<Vec<Value>, ExecutionError> {
    match args.first().map(|list| Value::try_from(&**list)) {
        Some(Ok(Value::List(items))) => Ok(items.to_vec()),
        _ => Err(ExecutionError::missing_argument_or_target()),
    }
}

fn compare(left: &Value, right: &Value) -> Result<Ordering, ExecutionError> {
    left.partial_cmp(right).ok_or_else(|| ExecutionError::ValuesNotComparable(left.clone(), right.clone()))
}

fn owned<'b, 'v>(value: Value) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let value: Box<dyn Val> = value.try_into()?;
    Ok(CowVal::Owned(value))
}

fn is_sorted<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let items = items(&args)?;
    for pair in items.windows(2) {
        if compare(&pair[0], &pair[1])?.is_gt() {
            return owned(Value::Bool(false));
        }
    }
    owned(Value::Bool(true))
}

fn sum<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let overflow = || function_error("sum", "integer overflow");
    let add = |sum: Value, item: Value| match (sum, item) {
        (Value::Int(left), Value::Int(right)) => left.checked_add(right).map(Value::Int).ok_or_else(overflow),
        (Value::Int(0), first) => Ok(first),
        (Value::Float(left), Value::Float(right)) => Ok(Value::Float(left + right)),
        (Value::Duration(left), Value::Duration(right)) => {
            left.checked_add(&right).map(Value::Duration).ok_or_else(overflow)
        }
        (_, other) => Err(ExecutionError::not_supported_as_method("sum", other)),
    };
    owned(items(&args)?.into_iter().try_fold(Value::Int(0), add)?)
}

fn extreme(args: &[CowVal<'_, '_>], name: &str, ordering: Ordering) -> Result<Value, ExecutionError> {
    let mut items = items(args)?.into_iter();
    let first = items.next().ok_or_else(|| function_error(name, format!("{name} called on empty list")))?;
    items.try_fold(first, |best, item| Ok(if compare(&item, &best)? == ordering { item } else { best }))
}

fn min<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    owned(extreme(&args, "min", Ordering::Less)?)
}

fn max<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    owned(extreme(&args, "max", Ordering::Greater)?)
}
