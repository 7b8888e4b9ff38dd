//! CEL evaluation scope: bound values, lazily evaluated variables and the cost budget.

use super::budget::Budget;
use super::depth::Depth;
use super::library::to_owned_val;
use super::meter::BUDGET;
use super::{Program, error_message};
use cel::common::traits::Indexer;
use cel::common::types::{CelBool, CelString, Type};
use cel::common::value::{CowVal, Val};
use cel::context::VariableResolver;
use cel::{Context, ExecutionError};
use std::sync::OnceLock;

/// The identifier that holds policy variables.
pub(crate) const VARIABLES: &str = "variables";

/// Named values and the remaining budget for evaluating expressions over them.
#[derive(Debug)]
pub(crate) struct Scope<'p> {
    values: Vec<(&'static str, Box<dyn Val>)>,
    variables: Variables<'p>,
    budget: Budget,
    depth: Depth,
}

#[derive(Debug, Default)]
struct Variables<'p>(Vec<Variable<'p>>);

#[derive(Debug)]
struct Variable<'p> {
    name: &'p str,
    program: &'p Result<Program, String>,
    value: OnceLock<Result<Box<dyn Val>, String>>,
}

impl<'p> Scope<'p> {
    pub fn new(units: i64) -> Scope<'p> {
        Scope {
            values: Vec::new(),
            variables: Variables::default(),
            budget: Budget::new(units),
            depth: Depth::default(),
        }
    }

    /// Binds a name, replacing any previous value.
    pub fn set(&mut self, name: &'static str, value: Box<dyn Val>) {
        self.values.retain(|(bound_name, _)| *bound_name != name);
        self.values.push((name, value));
    }

    /// Defines a variable that later variables may reference.
    pub fn define(&mut self, name: &'p str, program: &'p Result<Program, String>) {
        self.variables.0.push(Variable { name, program, value: OnceLock::new() });
    }

    /// Removes all variables before an unrelated set of expressions is evaluated.
    pub fn clear_variables(&mut self) {
        self.variables.0.clear();
    }

    /// Discards cached variable values after one of their inputs has changed.
    pub fn invalidate_variables(&mut self) {
        for variable in &mut self.variables.0 {
            variable.value = OnceLock::new();
        }
    }

    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    pub(super) fn depth(&self) -> &Depth {
        &self.depth
    }

    /// Resets the budget to `units`.
    pub fn reset_budget(&mut self, units: i64) {
        self.budget = Budget::new(units);
    }

    pub(super) fn context(&self) -> Context<'_, '_> {
        let mut context = Context::with_env(super::ENVIRONMENT.clone());
        context.set_variable_resolver(self);
        context
    }

    fn variable(&self, name: &str) -> Option<CowVal<'_, '_>> {
        let variable = self.variables.0.iter().find(|variable| variable.name == name)?;
        let value = variable.value.get_or_init(|| match variable.program {
            Err(error) => Err(format!("composited variable {name:?} fails to compile: {error}")),
            Ok(program) => {
                let value = self.depth.descend(program.depth, || {
                    let context = self.context();
                    program.value(&context).and_then(|value| to_owned_val(&*value)).map_err(error_message)
                });
                value.flatten().map_err(|error| format!("composited variable {name:?} fails to evaluate: {error}"))
            }
        });
        value.as_ref().ok().map(|value| CowVal::Borrowed(&**value))
    }
}

impl VariableResolver for Scope<'_> {
    fn resolve<'b>(&'b self, name: &str) -> Option<CowVal<'b, 'b>> {
        match name {
            BUDGET => return Some(CowVal::Borrowed(&self.budget)),
            VARIABLES if !self.variables.0.is_empty() => return Some(CowVal::owned(VariablesObject(&self.variables))),
            _ => {}
        }
        if let Some(variable) = name.strip_prefix("variables.") {
            return self.variable(variable);
        }
        self.values.iter().find(|(bound_name, _)| *bound_name == name).map(|(_, value)| CowVal::Borrowed(&**value))
    }
}

/// The `variables` object itself. It is resolved only when a variable has no value, and reports the reason.
#[derive(Debug, Clone, Copy)]
struct VariablesObject<'b>(&'b Variables<'b>);

impl Val for VariablesObject<'_> {
    fn get_type(&self) -> &Type {
        <Self as Val>::cel_type()
    }
    fn cel_type() -> &'static Type {
        static TYPE: Type = Type::new_unspecified_type("kubernetes.variables");
        &TYPE
    }
    fn as_indexer<'b, 'v>(&'b self) -> Option<&'b (dyn Indexer + 'v)>
    where
        Self: 'v,
    {
        Some(self)
    }
    fn clone_as_boxed<'v>(&self) -> Box<dyn Val + 'v>
    where
        Self: 'v,
    {
        Box::new(*self)
    }
}

impl Indexer for VariablesObject<'_> {
    fn get<'b, 'v>(&'b self, name: &dyn Val) -> Result<CowVal<'b, 'v>, ExecutionError>
    where
        Self: 'v,
    {
        let name = name.downcast_ref::<CelString<'_>>().map(CelString::inner).unwrap_or_default();
        let variable = self.0.0.iter().find(|variable| variable.name == name);
        match variable.map(|variable| variable.value.get()) {
            None => Err(ExecutionError::no_such_key(name)),
            Some(Some(Err(error))) => Err(ExecutionError::function_error(VARIABLES, error)),
            // Only presence tests reach this case.
            Some(_) => Ok(CowVal::owned(CelBool::from(true))),
        }
    }

    fn steal<'v>(self: Box<Self>, name: &dyn Val) -> Result<Box<dyn Val + 'v>, ExecutionError>
    where
        Self: 'v,
    {
        self.get(name).map(CowVal::into_owned)
    }
}
