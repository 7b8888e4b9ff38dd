//! CEL regex library, with a cache of compiled patterns.
//!
//! Matching takes linear time, so the cost is the string length times the size of the pattern with its repetitions
//! expanded.

use super::strings::string;
use super::{function_error, text, texts};
use crate::cel::budget::{charge, take};
use crate::go_regex::{GoRegex, Parsed};
use cel::common::types::{CelBool, CelInt, DYN_TYPE, INT_TYPE, STRING_TYPE};
use cel::common::value::CowVal;
use cel::{DeclarationError, Env, ExecutionError};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

/// Cache capacity. The cache is cleared when it is full.
const CACHE_MAX: usize = 256;
/// Maximum pattern size with repetitions expanded.
const SIZE_MAX: u64 = 20_000;

#[derive(Clone)]
struct Pattern {
    regex: Arc<GoRegex>,
    size: u64,
}

static CACHE: LazyLock<Mutex<HashMap<String, Pattern>>> = LazyLock::new(Mutex::default);

pub(super) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    let pattern_args = || vec![STRING_TYPE, DYN_TYPE];
    let limited_args = vec![STRING_TYPE, INT_TYPE, DYN_TYPE];
    env.add_overload("@matches", "@matches", vec![STRING_TYPE, STRING_TYPE, DYN_TYPE], matches)?;
    env.add_member_overload("@matches", "string.@matches", STRING_TYPE, pattern_args(), matches)?;
    env.add_member_overload("@find", "string.@find", STRING_TYPE, pattern_args(), find)?;
    env.add_member_overload("@findAll", "string.@findAll", STRING_TYPE, pattern_args(), find_all)?;
    env.add_member_overload("@findAll", "string.@findAll_n", STRING_TYPE, limited_args, find_some)
}

fn matches<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [value, pattern_arg, budget] = take(args)?;
    let is_match = pattern(&value, &pattern_arg, &budget)?.is_match(string(&value)?);
    Ok(CowVal::owned(CelBool::from(is_match)))
}

fn find<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [value, pattern_arg, budget] = take(args)?;
    let first_match = pattern(&value, &pattern_arg, &budget)?.find_all(string(&value)?, 1).pop().unwrap_or_default();
    Ok(CowVal::owned(text(first_match)))
}

fn find_all<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [value, pattern_arg, budget] = take(args)?;
    collect_matches(&value, &pattern_arg, &budget, usize::MAX)
}

/// Returns at most `limit` matches, or all of them if it is negative.
fn find_some<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [value, pattern_arg, limit, budget] = take(args)?;
    let limit = limit.downcast_ref::<CelInt>().and_then(|limit| usize::try_from(*limit.inner()).ok());
    collect_matches(&value, &pattern_arg, &budget, limit.unwrap_or(usize::MAX))
}

fn collect_matches<'b, 'v>(
    value: &CowVal<'b, 'v>,
    pattern_arg: &CowVal<'b, 'v>,
    budget: &CowVal<'b, 'v>,
    limit: usize,
) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let matches = pattern(value, pattern_arg, budget)?.find_all(string(value)?, limit);
    Ok(CowVal::owned(texts(matches)))
}

/// Returns the compiled pattern and charges for matching it against `value`.
fn pattern(
    value: &CowVal<'_, '_>,
    source: &CowVal<'_, '_>,
    budget: &CowVal<'_, '_>,
) -> Result<Arc<GoRegex>, ExecutionError> {
    let length = string(value)?.len() as u64;
    let source = string(source)?;

    let mut cache = CACHE.lock();
    let compiled = match cache.get(source) {
        Some(compiled) => compiled.clone(),
        None => {
            let compiled =
                compile(source).map_err(|error| function_error("matches", format!("error parsing regexp: {error}")))?;
            if cache.len() >= CACHE_MAX {
                cache.clear();
            }
            cache.insert(source.to_string(), compiled.clone());
            compiled
        }
    };
    drop(cache);

    // Compilation is always charged, so that the cost does not depend on the cache.
    charge(&**budget, (length / 10 + 1).saturating_mul(compiled.size / 4 + 1).saturating_add(compiled.size))?;
    Ok(compiled.regex)
}

/// Whether the text parses as a pattern, regardless of size.
pub(in crate::cel) fn is_pattern(text: &str) -> bool {
    Parsed::new(text).is_ok()
}

fn compile(text: &str) -> Result<Pattern, String> {
    let parsed = Parsed::new(text)?;
    let size = parsed.size();
    if size > SIZE_MAX {
        return Err(format!("expression is too large: size {size} with repetitions expanded, limit {SIZE_MAX}"));
    }
    Ok(Pattern { regex: Arc::new(parsed.compile()?), size })
}
