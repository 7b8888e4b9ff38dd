//! Metered CEL string functions (`replace`, `join`). Their output can far exceed their input, so they are charged
//! before allocating it.

use super::text;
use crate::cel::Item;
use crate::cel::budget::{charge, take};
use cel::common::types::{CelInt, CelList, CelString, DYN_TYPE, INT_TYPE, LIST_TYPE, STRING_TYPE};
use cel::common::value::CowVal;
use cel::{DeclarationError, Env, ExecutionError};

pub(super) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    let replace = "@replace";
    let join = "@join";
    env.add_member_overload(replace, "@replace", STRING_TYPE, vec![STRING_TYPE, STRING_TYPE, DYN_TYPE], replace_all)?;
    let counted_types = vec![STRING_TYPE, STRING_TYPE, INT_TYPE, DYN_TYPE];
    env.add_member_overload(replace, "@replace_n", STRING_TYPE, counted_types, replace_some)?;
    env.add_member_overload(join, "@join", LIST_TYPE, vec![DYN_TYPE], join_without_separator)?;
    env.add_member_overload(join, "@join_by", LIST_TYPE, vec![STRING_TYPE, DYN_TYPE], join_by)
}

pub(super) fn string<'a, 'b, 'v>(value: &'a CowVal<'b, 'v>) -> Result<&'a str, ExecutionError> {
    let value: Option<&CelString<'_>> = value.downcast_ref();
    value.map(CelString::inner).ok_or_else(ExecutionError::missing_argument_or_target)
}

fn replace_all<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [text, from, to, budget] = take(args)?;
    replace_metered([&text, &from, &to, &budget], -1)
}

fn replace_some<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [text, from, to, limit, budget] = take(args)?;
    let limit = limit.downcast_ref::<CelInt>().map_or(-1, |limit| *limit.inner());
    replace_metered([&text, &from, &to, &budget], limit)
}

fn replace_metered<'b, 'v>(args: [&CowVal<'b, 'v>; 4], limit: i64) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [value, from, to, budget] = args;
    let value = string(value)?;
    let from = string(from)?;
    let to = string(to)?;
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let match_count = value.matches(from).take(limit).count();
    charge(&**budget, (match_count as u64).saturating_mul(to.len() as u64) / 10)?;
    Ok(CowVal::owned(text(value.replacen(from, to, limit))))
}

fn join_without_separator<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [list, budget] = take(args)?;
    join_metered(&list, "", &budget)
}

fn join_by<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [list, separator, budget] = take(args)?;
    join_metered(&list, string(&separator)?, &budget)
}

fn join_metered<'b, 'v>(
    list: &CowVal<'b, 'v>,
    separator: &str,
    budget: &CowVal<'b, 'v>,
) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let list: &CelList<'_> = list.downcast_ref().ok_or_else(ExecutionError::missing_argument_or_target)?;
    charge(&**budget, (list.inner().len() as u64).saturating_mul(separator.len() as u64) / 10)?;

    let as_string = |item: &Item<'v>| match item.downcast_ref::<CelString<'_>>() {
        Some(item) => Ok(item.inner().to_string()),
        None => Err(ExecutionError::no_such_member_overload("join", vec!["list".into()])),
    };
    let parts = list.inner().iter().map(as_string).collect::<Result<Vec<_>, _>>()?;
    Ok(CowVal::owned(text(parts.join(separator))))
}
