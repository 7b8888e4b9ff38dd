//! What an expression may look at, by name: values that are there, and variables that are worked out when they are first asked for.

use super::budget::Budget;
use super::depth::Depth;
use super::library::kept;
use super::meter::BUDGET;
use super::{Program, told};
use cel::common::traits::Indexer;
use cel::common::types::{CelBool, CelString, Type};
use cel::common::value::{CowVal, Val};
use cel::context::VariableResolver;
use cel::{Context, ExecutionError};
use std::sync::OnceLock;

/// The name under which variables are.
pub(crate) const VARIABLES: &str = "variables";

/// Values by their names, and what is left to spend on asking about them.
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

    /// Gives a name a value, instead of the one that it had.
    pub fn set(&mut self, name: &'static str, value: Box<dyn Val>) {
        self.values.retain(|(known, _)| *known != name);
        self.values.push((name, value));
    }

    /// Adds a variable that later ones may use.
    pub fn define(&mut self, name: &'p str, program: &'p Result<Program, String>) {
        self.variables.0.push(Variable { name, program, value: OnceLock::new() });
    }

    /// Forgets the variables, as other expressions follow.
    pub fn leave(&mut self) {
        self.variables.0.clear();
    }

    /// Forgets what the variables were, as something that they look at is another now.
    pub fn forget(&mut self) {
        self.variables.0.iter_mut().for_each(|variable| variable.value = OnceLock::new());
    }

    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    pub(super) fn depth(&self) -> &Depth {
        &self.depth
    }

    /// From now on there is this much to spend.
    pub fn grant(&mut self, units: i64) {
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
            Err(why) => Err(format!("composited variable {name:?} fails to compile: {why}")),
            Ok(program) => {
                let value = self.depth.down(program.depth, || {
                    let context = self.context();
                    program.value(&context).and_then(|value| kept(&*value)).map_err(told)
                });
                value.flatten().map_err(|why| format!("composited variable {name:?} fails to evaluate: {why}"))
            }
        });
        value.as_ref().ok().map(|value| CowVal::Borrowed(&**value))
    }
}

impl VariableResolver for Scope<'_> {
    fn resolve<'b>(&'b self, name: &str) -> Option<CowVal<'b, 'b>> {
        match name {
            BUDGET => return Some(CowVal::Borrowed(&self.budget)),
            VARIABLES if !self.variables.0.is_empty() => return Some(CowVal::owned(Names(&self.variables))),
            _ => {}
        }
        if let Some(variable) = name.strip_prefix("variables.") {
            return self.variable(variable);
        }
        self.values.iter().find(|(known, _)| *known == name).map(|(_, value)| CowVal::Borrowed(&**value))
    }
}

/// `variables` itself, which is asked for only where one of them has no value: it says why.
#[derive(Debug, Clone, Copy)]
struct Names<'b>(&'b Variables<'b>);

impl Val for Names<'_> {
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

impl Indexer for Names<'_> {
    fn get<'b, 'v>(&'b self, name: &dyn Val) -> Result<CowVal<'b, 'v>, ExecutionError>
    where
        Self: 'v,
    {
        let name = name.downcast_ref::<CelString<'_>>().map(CelString::inner).unwrap_or_default();
        let known = self.0.0.iter().find(|variable| variable.name == name);
        match known.map(|variable| variable.value.get()) {
            None => Err(ExecutionError::no_such_key(name)),
            Some(Some(Err(why))) => Err(ExecutionError::function_error(VARIABLES, why)),
            // Only whether it is there is asked in this way.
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
