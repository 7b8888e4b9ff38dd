//! What the asking of an expression may cost. Every copy, every comparison and every turn of a loop is paid for, so that no expression runs for long or fills
//! the memory, whatever it says.
//!
//! The functions here cannot be called by name: [`super::meter`] puts them into an expression. One unit is about what the reference server counts as one: a place that is
//! looked at, or ten characters.

use cel::common::types::{
    CelBytes, CelInt, CelList, CelMap, CelOptional, CelString, CelStruct, DYN_TYPE, INT_TYPE, Type,
};
use cel::common::value::{CowVal, StaticVal, Val};
use cel::{DeclarationError, Env, ExecutionError};
use std::any::Any;
use std::sync::atomic::{AtomicI64, Ordering};

/// What all expressions of one write may cost together, as upstream (`RuntimeCELCostBudget`).
pub(crate) const UNITS: i64 = 10_000_000;

/// What a single expression may cost, as upstream (`PerCallLimit`).
const CALL_UNITS: i64 = 1_000_000;

/// How deep a value may be nested: an object, and as much again around it.
const DEPTH_MAX: usize = 2 * crate::size::DEPTH_MAX;

/// What it costs to look through the roles of a cluster.
const RULING_UNITS: u64 = 5_000;

/// What is told when an expression costs more than one may. Source of the words: cel-go.
pub(crate) const DEAR: &str = "operation cancelled: actual cost limit exceeded";

/// What is told when all is used up. Source of the words: the answers of the reference server.
pub(crate) const SPENT: &str =
    "validation failed due to running out of cost budget, no further validation rules will be run";

/// What is left to spend.
#[derive(Debug)]
pub(crate) struct Budget {
    all: AtomicI64,
    /// Of the expression that is being asked.
    call: AtomicI64,
}

impl Budget {
    pub fn new(units: i64) -> Budget {
        Budget { all: AtomicI64::new(units), call: AtomicI64::new(CALL_UNITS) }
    }

    /// Another expression is asked from now on.
    pub fn begin(&self) {
        self.call.store(CALL_UNITS, Ordering::Relaxed);
    }

    /// Whether nothing more can be asked.
    pub fn is_spent(&self) -> bool {
        self.all.load(Ordering::Relaxed) < 0
    }

    /// Why the expression that is being asked must stop, if it must.
    pub fn stop(&self) -> Option<&'static str> {
        let is_dear = self.call.load(Ordering::Relaxed) < 0;
        if self.is_spent() { Some(SPENT) } else { is_dear.then_some(DEAR) }
    }

    pub fn pay(&self, units: u64) -> Result<(), ExecutionError> {
        // Far more than there is, and far from where counting down would wrap around.
        let units = i64::try_from(units).unwrap_or(i64::MAX).min(i64::MAX / 4);
        if self.stop().is_none() {
            self.all.fetch_sub(units, Ordering::Relaxed);
            self.call.fetch_sub(units, Ordering::Relaxed);
        }
        self.stop().map_or(Ok(()), |why| Err(ExecutionError::function_error("cost", why)))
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
        Box::new(Budget::new(self.all.load(Ordering::Relaxed)))
    }
    fn as_any(&self) -> Option<&dyn Any> {
        Some(self)
    }
}

impl StaticVal for Budget {}

pub(super) fn extension(env: &mut Env) -> Result<(), DeclarationError> {
    env.add_overload("@weigh", "@weigh", vec![DYN_TYPE, DYN_TYPE], weigh)?;
    env.add_overload("@text", "@text", vec![DYN_TYPE, DYN_TYPE], weigh_text)?;
    env.add_overload("@ruling", "@ruling", vec![DYN_TYPE, DYN_TYPE], ruling)?;
    env.add_overload("@square", "@square", vec![DYN_TYPE, DYN_TYPE], square)?;
    env.add_overload("@turns", "@turns", vec![DYN_TYPE, INT_TYPE, DYN_TYPE], turns)?;
    env.add_overload("@turn", "@turn", vec![DYN_TYPE, INT_TYPE, DYN_TYPE], turn)
}

pub(super) fn take<const N: usize, T>(args: Vec<T>) -> Result<[T; N], ExecutionError> {
    args.try_into().map_err(|args: Vec<T>| ExecutionError::invalid_argument_count(N, args.len()))
}

pub(super) fn pay(budget: &dyn Val, units: u64) -> Result<(), ExecutionError> {
    let budget: &Budget = budget.downcast_ref().ok_or_else(ExecutionError::missing_argument_or_target)?;
    budget.pay(units)
}

/// Passes a value on that is about to be copied or compared.
fn weigh<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [budget, value] = take(args)?;
    pay(&*budget, weight(&*value))?;
    Ok(value)
}

/// The same for something whose length is asked for: that of a text is counted, that of others is known.
fn weigh_text<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [budget, value] = take(args)?;
    pay(&*budget, value.downcast_ref::<CelString<'_>>().map_or(1, |text| weight(text)))?;
    Ok(value)
}

/// Pays for a look at who may do what.
fn ruling<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [budget, value] = take(args)?;
    pay(&*budget, RULING_UNITS)?;
    Ok(value)
}

/// The same for a list of which every two items are compared.
fn square<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [budget, value] = take(args)?;
    let items = value.downcast_ref::<CelList<'_>>().map_or(1, |list| list.inner().len() as u64);
    pay(&*budget, weight(&*value).saturating_add(items.saturating_mul(items) / 2))?;
    Ok(value)
}

/// Pays for a whole loop: what it goes over, and what each turn costs.
fn turns<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [budget, each, over] = take(args)?;
    let turns = over.as_sizer().map_or(1, |over| u64::try_from(*over.size().inner()).unwrap_or(0));
    pay(&*budget, turns.saturating_mul(units(&*each)).saturating_add(weight(&*over)))?;
    Ok(over)
}

/// Pays for one turn of a loop that may end early.
fn turn<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [budget, each, condition] = take(args)?;
    pay(&*budget, units(&*each))?;
    Ok(condition)
}

fn units(value: &dyn Val) -> u64 {
    value.downcast_ref::<CelInt>().map_or(1, |units| u64::try_from(*units.inner()).unwrap_or(1))
}

/// How many places there are in a value; ten characters are one more.
pub(super) fn weight(value: &dyn Val) -> u64 {
    weight_at(value, 0)
}

/// Every new list, map and object is weighed, so one that is nested past [`DEPTH_MAX`] exhausts the budget before it can overflow the stack.
fn weight_at(value: &dyn Val, depth: usize) -> u64 {
    if depth > DEPTH_MAX {
        return UNITS.unsigned_abs();
    }
    let inner = |value: &dyn Val| weight_at(value, depth + 1);
    if let Some(text) = value.downcast_ref::<CelString<'_>>() {
        return 1 + text.inner().len() as u64 / 10;
    }
    if let Some(items) = value.downcast_ref::<CelList<'_>>() {
        return 1 + items.inner().iter().map(|item| inner(&**item)).sum::<u64>();
    }
    if let Some(members) = value.downcast_ref::<CelMap<'_>>() {
        return 1 + members.inner().iter().map(|(key, member)| inner(key.inner()) + inner(&**member)).sum::<u64>();
    }
    if let Some(bytes) = value.downcast_ref::<CelBytes<'_>>() {
        return 1 + bytes.inner().len() as u64 / 10;
    }
    if let Some(object) = value.downcast_ref::<CelStruct<'_>>() {
        return 1 + object.field_values().values().map(|field| inner(&**field)).sum::<u64>();
    }
    value.downcast_ref::<CelOptional<'_>>().and_then(CelOptional::option).map_or(1, inner)
}
