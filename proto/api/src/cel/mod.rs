//! Expressions in the Common Expression Language, with the functions that Kubernetes adds.
//!
//! Definitions of kinds hold rules in it (`x-kubernetes-validations`), and so do policies and the conditions of webhooks. The language is the `cel` crate's;
//! here stand what an object looks like to an expression ([`values`]), what else it may look at ([`scope`]), the functions that are not in every CEL
//! ([`library`], [`macros`]), and what asking may cost ([`budget`], [`meter`]). What can be told of an expression before it is asked: its type ([`check`], over [`types`]),
//! and what it costs at most ([`estimate`]).
//!
//! Source: Kubernetes documentation, "Common Expression Language in Kubernetes".

mod budget;
mod check;
mod depth;
mod devices;
mod escape;
mod estimate;
mod forms;
mod library;
mod macros;
mod meter;
mod scope;
mod types;
mod values;
mod written;

pub(crate) use budget::{DEAR, SPENT, UNITS};
pub(crate) use check::Names;
pub use devices::DeviceSelectors;
pub(crate) use devices::is_version;
pub(crate) use forms::{Form, add_variable, of_webhook, of_write, problem};
pub use library::{Authorizer, Check, Ruling, Subject};
pub(crate) use library::{asker, resource_check};
pub(crate) use scope::{Scope, VARIABLES};
pub(crate) use types::{Declared, REQUEST_BYTES, Schema, Type};
pub(crate) use values::{Free, Typed, named_parts, of_json, to_json};
pub(crate) use written::Room;

pub(crate) use cel::common::value::Val;

use cel::common::types::{CelBool, CelOptional, CelString};
use cel::common::value::CowVal;
use cel::{Context, Env, ExecutionError, IdedExpr, Value};
use std::collections::HashSet;
use std::sync::{Arc, LazyLock};

/// A value as expressions have it.
pub(crate) type Boxed = Box<dyn Val>;
/// One that is held by another.
type Item<'v> = Box<dyn Val + 'v>;

static ENVIRONMENT: LazyLock<Arc<Env>> = LazyLock::new(|| {
    let mut env = Env::stdlib();
    for extension in [
        cel::extensions::strings,
        cel::extensions::lists,
        cel::extensions::math,
        library::extension,
        macros::extension,
        budget::extension,
    ] {
        env.add_extension(extension).expect("libraries that do not overlap");
    }
    Arc::new(env)
});

/// An expression, ready to be asked.
#[derive(Debug)]
pub(crate) struct Program {
    expression: IdedExpr,
    mentions: HashSet<String>,
    depth: usize,
}

/// What an expression said, as far as rules go by it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Said {
    Bool(bool),
    Text(String),
    Null,
    /// The name of its type.
    Other(String),
}

impl Program {
    /// Reads an expression over these variables, of which nothing else is known.
    ///
    /// # Errors
    /// As [`typed`].
    pub fn compile(text: &str, variables: &[&str]) -> Result<Program, String> {
        let names = variables.iter().map(|name| (name.to_string(), Type::Dyn)).collect();
        typed(text, &names).map(|(program, _)| program)
    }

    pub fn mentions(&self, variable: &str) -> bool {
        self.mentions.contains(variable)
    }

    fn value<'e, 'v>(&'e self, context: &'e Context<'_, 'v>) -> Result<CowVal<'e, 'v>, ExecutionError> {
        Value::resolve_val(&self.expression, context)
    }

    /// The value of the expression, handed to `look`.
    ///
    /// # Errors
    /// In upstream's words: what went wrong, or that it costs too much ([`DEAR`], [`SPENT`]).
    pub fn ask<T: Send>(
        &self,
        scope: &Scope<'_>,
        look: impl FnOnce(&dyn Val) -> Result<T, String> + Send,
    ) -> Result<T, String> {
        scope.budget().begin();
        let answer = scope.depth().down(self.depth, || {
            let context = scope.context();
            let value = self.value(&context);
            // An expression may have gone on without what it could not pay for.
            match scope.budget().stop() {
                Some(why) => Err(why.to_string()),
                None => look(&*value.map_err(told)?),
            }
        });
        answer.flatten()
    }

    /// What the expression says.
    ///
    /// # Errors
    /// As [`Program::ask`].
    pub fn run(&self, scope: &Scope<'_>) -> Result<Said, String> {
        self.ask(scope, |value| Ok(said(value)))
    }
}

/// Reads an expression over names of which more is known, and says of which type its value is.
///
/// # Errors
/// What cannot be read, and what is certainly wrong, in upstream's words.
pub(crate) fn typed<'s>(text: &str, names: &Names<'s>) -> Result<(Program, Type<'s>), String> {
    let depth = depth::check(text)?;
    let read = || {
        let program = ENVIRONMENT.compile(text).map_err(|errors| errors.to_string())?;
        let (found, _) = check::check(program.expression(), program.source_info(), names)?;
        let mentions = program.references().variables().into_iter().map(String::from).collect();
        Ok((Program { expression: meter::metered(program.expression().clone()), mentions, depth }, found))
    };
    depth::roomy(read).flatten()
}

fn said(value: &dyn Val) -> Said {
    if let Some(flag) = value.downcast_ref::<CelBool>() {
        return Said::Bool(*flag.inner());
    }
    match value.downcast_ref::<CelString<'_>>() {
        Some(text) => Said::Text(text.inner().to_string()),
        None if value.get_type().name() == "null_type" => Said::Null,
        None => Said::Other(value.get_type().name().to_string()),
    }
}

/// An error of the interpreter in upstream's words.
fn told(error: ExecutionError) -> String {
    match error {
        ExecutionError::NoSuchKey(key) => format!("no such key: {key}"),
        ExecutionError::DivisionByZero(_) => "division by zero".into(),
        ExecutionError::RemainderByZero(_) => "modulus by zero".into(),
        ExecutionError::Overflow(..) => "integer overflow".into(),
        ExecutionError::IndexOutOfBounds(at) => match at {
            Value::Int(at) => format!("index out of bounds: {at}"),
            _ => "index out of bounds".into(),
        },
        ExecutionError::NoSuchOverload(_)
        | ExecutionError::UnexpectedType { .. }
        | ExecutionError::UnsupportedBinaryOperator(..)
        | ExecutionError::ValuesNotComparable(..)
        | ExecutionError::NotSupportedAsMethod { .. } => "no such overload".into(),
        ExecutionError::FunctionError { message, .. } => message,
        other => other.to_string(),
    }
}

/// A value that may be none.
pub(crate) fn optional(value: Option<Boxed>) -> Boxed {
    Box::new(CelOptional::from(value))
}

/// Names that are there in every expression.
const TYPES: [&str; 11] =
    ["int", "uint", "double", "bool", "string", "bytes", "list", "map", "null_type", "type", "google"];

#[cfg(test)]
mod tests;
