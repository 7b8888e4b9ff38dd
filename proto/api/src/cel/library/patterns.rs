//! Regular expressions. One that was read is kept, as expressions ask the same ones again and again.
//!
//! They are carried out in linear time, so what one costs is how long the text is, times how large the pattern is when its repetitions are written out.

use super::texts::string;
use super::{refuse, text, texts};
use crate::cel::budget::{pay, take};
use crate::go_regex::{GoRegex, Parsed};
use cel::common::types::{CelBool, CelInt, DYN_TYPE, INT_TYPE, STRING_TYPE};
use cel::common::value::CowVal;
use cel::{DeclarationError, Env, ExecutionError};
use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

/// How many are kept; then all are forgotten.
const KEPT_MAX: usize = 256;
/// The largest pattern, written out.
const SIZE_MAX: u64 = 20_000;

#[derive(Clone)]
struct Pattern {
    regex: Arc<GoRegex>,
    size: u64,
}

static KEPT: LazyLock<Mutex<HashMap<String, Pattern>>> = LazyLock::new(Mutex::default);

pub(super) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    let one = || vec![STRING_TYPE, DYN_TYPE];
    let some = vec![STRING_TYPE, INT_TYPE, DYN_TYPE];
    env.add_overload("@matches", "@matches", vec![STRING_TYPE, STRING_TYPE, DYN_TYPE], matches)?;
    env.add_member_overload("@matches", "string.@matches", STRING_TYPE, one(), matches)?;
    env.add_member_overload("@find", "string.@find", STRING_TYPE, one(), find)?;
    env.add_member_overload("@findAll", "string.@findAll", STRING_TYPE, one(), find_all)?;
    env.add_member_overload("@findAll", "string.@findAll_n", STRING_TYPE, some, find_some)
}

fn matches<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [value, by, budget] = take(args)?;
    let found = pattern(&value, &by, &budget)?.is_match(string(&value)?);
    Ok(CowVal::owned(CelBool::from(found)))
}

fn find<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [value, by, budget] = take(args)?;
    let found = pattern(&value, &by, &budget)?.find_all(string(&value)?, 1).pop().unwrap_or_default();
    Ok(CowVal::owned(text(found)))
}

fn find_all<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [value, by, budget] = take(args)?;
    all(&value, &by, &budget, usize::MAX)
}

/// At most so many; all, where that is negative.
fn find_some<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [value, by, most, budget] = take(args)?;
    let most = most.downcast_ref::<CelInt>().and_then(|most| usize::try_from(*most.inner()).ok());
    all(&value, &by, &budget, most.unwrap_or(usize::MAX))
}

fn all<'b, 'v>(
    value: &CowVal<'b, 'v>,
    by: &CowVal<'b, 'v>,
    budget: &CowVal<'b, 'v>,
    most: usize,
) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let found = pattern(value, by, budget)?.find_all(string(value)?, most);
    Ok(CowVal::owned(texts(found)))
}

/// The pattern that a text is asked for, paid for.
fn pattern(
    value: &CowVal<'_, '_>,
    by: &CowVal<'_, '_>,
    budget: &CowVal<'_, '_>,
) -> Result<Arc<GoRegex>, ExecutionError> {
    let (length, by) = (string(value)?.len() as u64, string(by)?);
    let mut kept = KEPT.lock().unwrap_or_else(PoisonError::into_inner);
    let known = match kept.get(by) {
        Some(known) => known.clone(),
        None => {
            let read = read(by).map_err(|why| refuse("matches", format!("error parsing regexp: {why}")))?;
            if kept.len() >= KEPT_MAX {
                kept.clear();
            }
            kept.insert(by.to_string(), read.clone());
            read
        }
    };
    drop(kept);
    // Reading it is paid for each time, as nobody can tell whether it was kept.
    pay(&**budget, (length / 10 + 1).saturating_mul(known.size / 4 + 1).saturating_add(known.size))?;
    Ok(known.regex)
}

/// Whether a text can be read as a pattern, however large it is.
pub(in crate::cel) fn is_pattern(text: &str) -> bool {
    Parsed::new(text).is_ok()
}

fn read(text: &str) -> Result<Pattern, String> {
    let parsed = Parsed::new(text)?;
    let size = parsed.size();
    if size > SIZE_MAX {
        return Err(format!("expression is too large: {size} with its repetitions written out, limit {SIZE_MAX}"));
    }
    Ok(Pattern { regex: Arc::new(parsed.compile()?), size })
}
