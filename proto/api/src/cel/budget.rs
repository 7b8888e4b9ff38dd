//! Runtime cost budget for CEL evaluation.
//!
//! Every copy, comparison and loop iteration is charged, which bounds the time and memory of any expression. Users
//! cannot call these functions by name: [`super::meter`] inserts the calls. One unit is roughly one upstream cost unit:
//! one value visited, or ten characters.

use cel::common::types::{
    CelBytes, CelInt, CelList, CelMap, CelOptional, CelString, CelStruct, DYN_TYPE, INT_TYPE, Type,
};
use cel::common::value::{CowVal, StaticVal, Val};
use cel::{DeclarationError, Env, ExecutionError};
use std::any::Any;
use std::sync::atomic::{AtomicI64, Ordering};

/// Total cost limit for all expressions of one write (upstream `RuntimeCELCostBudget`).
pub(crate) const UNITS: i64 = 10_000_000;

/// Cost limit for a single expression (upstream `PerCallLimit`).
const CALL_UNITS: i64 = 1_000_000;

/// Maximum nesting depth of a value: twice the limit for an object.
const DEPTH_MAX: usize = 2 * skiff_objects::size::DEPTH_MAX;

/// Cost of one authorization check.
const AUTHORIZATION_UNITS: u64 = 5_000;

/// Error for an expression that exceeds the per-call limit.
pub(crate) const COST_LIMIT_EXCEEDED: &str = "the expression exceeded its cost limit";

/// Error for an exhausted total budget.
pub(crate) const BUDGET_EXHAUSTED: &str =
    "the rules exceeded their cost budget, so the remaining ones were not checked";

/// The remaining cost budget.
#[derive(Debug)]
pub(crate) struct Budget {
    total: AtomicI64,
    /// Remaining units for the current expression.
    call: AtomicI64,
}

impl Budget {
    pub fn new(units: i64) -> Budget {
        Budget { total: AtomicI64::new(units), call: AtomicI64::new(CALL_UNITS) }
    }

    /// Resets the per-call limit for the next expression.
    pub fn start_call(&self) {
        self.call.store(CALL_UNITS, Ordering::Relaxed);
    }

    /// Whether the total budget is exhausted.
    pub fn is_exhausted(&self) -> bool {
        self.total.load(Ordering::Relaxed) < 0
    }

    /// The reason to abort the current expression, if any.
    pub fn abort_reason(&self) -> Option<&'static str> {
        let is_over_call_limit = self.call.load(Ordering::Relaxed) < 0;
        if self.is_exhausted() { Some(BUDGET_EXHAUSTED) } else { is_over_call_limit.then_some(COST_LIMIT_EXCEEDED) }
    }

    pub fn charge(&self, units: u64) -> Result<(), ExecutionError> {
        // The cap exceeds any budget but cannot cause the subtraction to overflow.
        let units = i64::try_from(units).unwrap_or(i64::MAX).min(i64::MAX / 4);
        if self.abort_reason().is_none() {
            self.total.fetch_sub(units, Ordering::Relaxed);
            self.call.fetch_sub(units, Ordering::Relaxed);
        }
        self.abort_reason().map_or(Ok(()), |reason| Err(ExecutionError::function_error("cost", reason)))
    }
}

impl Val for Budget {
    fn get_type(&self) -> &Type {
        <Self as Val>::cel_type()
    }
    fn cel_type() -> &'static Type {
        static TYPE: Type = Type::new_unspecified_type("skiff.Budget");
        &TYPE
    }
    fn clone_as_boxed<'v>(&self) -> Box<dyn Val + 'v> {
        Box::new(Budget::new(self.total.load(Ordering::Relaxed)))
    }
    fn as_any(&self) -> Option<&dyn Any> {
        Some(self)
    }
}

impl StaticVal for Budget {}

pub(super) fn extension(env: &mut Env) -> Result<(), DeclarationError> {
    env.add_overload("@weigh", "@weigh", vec![DYN_TYPE, DYN_TYPE], weigh)?;
    env.add_overload("@text", "@text", vec![DYN_TYPE, DYN_TYPE], weigh_text)?;
    env.add_overload("@ruling", "@ruling", vec![DYN_TYPE, DYN_TYPE], charge_authorization)?;
    env.add_overload("@square", "@square", vec![DYN_TYPE, DYN_TYPE], charge_quadratic)?;
    env.add_overload("@turns", "@turns", vec![DYN_TYPE, INT_TYPE, DYN_TYPE], charge_loop)?;
    env.add_overload("@turn", "@turn", vec![DYN_TYPE, INT_TYPE, DYN_TYPE], charge_iteration)
}

pub(super) fn take<const N: usize, T>(args: Vec<T>) -> Result<[T; N], ExecutionError> {
    args.try_into().map_err(|args: Vec<T>| ExecutionError::invalid_argument_count(N, args.len()))
}

pub(super) fn charge(budget: &dyn Val, units: u64) -> Result<(), ExecutionError> {
    let budget: &Budget = budget.downcast_ref().ok_or_else(ExecutionError::missing_argument_or_target)?;
    budget.charge(units)
}

/// Charges for a value that is about to be copied or compared, and returns it.
fn weigh<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [budget, value] = take(args)?;
    charge(&*budget, weight(&*value))?;
    Ok(value)
}

/// Charges for `size()`: linear for strings, constant for other types.
fn weigh_text<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [budget, value] = take(args)?;
    charge(&*budget, value.downcast_ref::<CelString<'_>>().map_or(1, |text| weight(text)))?;
    Ok(value)
}

/// Charges for an authorization check.
fn charge_authorization<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [budget, value] = take(args)?;
    charge(&*budget, AUTHORIZATION_UNITS)?;
    Ok(value)
}

/// Charges for a pairwise comparison of a list's items.
fn charge_quadratic<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [budget, value] = take(args)?;
    let items = value.downcast_ref::<CelList<'_>>().map_or(1, |list| list.inner().len() as u64);
    charge(&*budget, weight(&*value).saturating_add(items.saturating_mul(items) / 2))?;
    Ok(value)
}

/// Charges for a complete loop up front: the range plus every iteration.
fn charge_loop<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [budget, item_cost, range] = take(args)?;
    let iterations = range.as_sizer().map_or(1, |range| u64::try_from(*range.size().inner()).unwrap_or(0));
    charge(&*budget, iterations.saturating_mul(units(&*item_cost)).saturating_add(weight(&*range)))?;
    Ok(range)
}

/// Charges for one iteration of a loop that may exit early.
fn charge_iteration<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [budget, item_cost, condition] = take(args)?;
    charge(&*budget, units(&*item_cost))?;
    Ok(condition)
}

fn units(value: &dyn Val) -> u64 {
    value.downcast_ref::<CelInt>().map_or(1, |units| u64::try_from(*units.inner()).unwrap_or(1))
}

/// The cost of a value: one unit per node plus one per ten characters.
pub(super) fn weight(value: &dyn Val) -> u64 {
    weight_at(value, 0)
}

/// Every new list, map and object is weighed, so one that is nested past [`DEPTH_MAX`] exhausts the budget before it
/// can overflow the stack.
fn weight_at(value: &dyn Val, depth: usize) -> u64 {
    if depth > DEPTH_MAX {
        return UNITS.unsigned_abs();
    }

    let child_weight = |value: &dyn Val| weight_at(value, depth + 1);
    if let Some(text) = value.downcast_ref::<CelString<'_>>() {
        return 1 + text.inner().len() as u64 / 10;
    }
    if let Some(items) = value.downcast_ref::<CelList<'_>>() {
        return 1 + items.inner().iter().map(|item| child_weight(&**item)).sum::<u64>();
    }
    if let Some(members) = value.downcast_ref::<CelMap<'_>>() {
        return 1 + members
            .inner()
            .iter()
            .map(|(key, member)| child_weight(key.inner()) + child_weight(&**member))
            .sum::<u64>();
    }
    if let Some(bytes) = value.downcast_ref::<CelBytes<'_>>() {
        return 1 + bytes.inner().len() as u64 / 10;
    }
    if let Some(object) = value.downcast_ref::<CelStruct<'_>>() {
        return 1 + object.field_values().values().map(|field| child_weight(&**field)).sum::<u64>();
    }
    value.downcast_ref::<CelOptional<'_>>().and_then(CelOptional::option).map_or(1, child_weight)
}
