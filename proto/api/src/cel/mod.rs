//! Common Expression Language (CEL) with the Kubernetes extensions.
//!
//! CEL is used in CRD validation rules (`x-kubernetes-validations`), admission policies and webhook match conditions.
//! The `cel` crate provides the interpreter. This module adds value conversion ([`values`]), variable bindings
//! ([`scope`]), Kubernetes functions ([`library`], [`macros`]), runtime cost limits ([`budget`], [`meter`]), static
//! type checking ([`check`], [`types`]) and static cost estimation ([`estimate`]).
//!
//! Source: Kubernetes documentation, "Common Expression Language in Kubernetes".

mod budget;
mod check;
mod compiler;
mod declarations;
mod depth;
mod devices;
mod escape;
mod estimate;
mod library;
mod macros;
mod meter;
mod scope;
mod types;
mod values;

pub(crate) use budget::{BUDGET_EXHAUSTED, COST_LIMIT_EXCEEDED, UNITS};
pub(crate) use check::Declarations;
pub(crate) use compiler::BatchCompiler;
pub(crate) use declarations::{ExpectedType, add_variable, compile_error, policy_declarations, webhook_declarations};
pub use devices::DeviceSelectors;
pub(crate) use devices::is_version;
pub use library::{AccessCheck, AuthorizationDecision, Authorizer, Subject};
pub(crate) use library::{authorizer_value, resource_check};
pub(crate) use scope::{Scope, VARIABLES};
pub(crate) use types::{Declared, REQUEST_BYTES, Schema, Type};
pub(crate) use values::{Untyped, ValueSchema, from_json, to_json, visit_typed_objects};

pub(crate) use cel::common::value::Val;

use cel::common::types::{CelBool, CelOptional, CelString};
use cel::common::value::CowVal;
use cel::{Context, Env, ExecutionError, IdedExpr, Value};
use std::collections::HashSet;
use std::sync::{Arc, LazyLock};

/// An owned CEL value.
pub(crate) type BoxedVal = Box<dyn Val>;
/// A CEL value inside a container.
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

/// A compiled expression.
#[derive(Debug)]
pub(crate) struct Program {
    expression: IdedExpr,
    mentions: HashSet<String>,
    depth: usize,
}

/// An expression's result, reduced to the cases that rules distinguish.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum EvalResult {
    Bool(bool),
    Text(String),
    Null,
    /// Any other value, given by its type name.
    Other(String),
}

impl Program {
    /// Compiles an expression whose variables all have type `dyn`.
    ///
    /// # Errors
    /// See [`compile_typed`].
    pub fn compile(text: &str, variables: &[&str]) -> Result<Program, String> {
        let declarations = variables.iter().map(|name| (name.to_string(), Type::Dyn)).collect();
        compile_typed(text, &declarations).map(|(program, _)| program)
    }

    pub fn mentions(&self, variable: &str) -> bool {
        self.mentions.contains(variable)
    }

    fn value<'e, 'v>(&'e self, context: &'e Context<'_, 'v>) -> Result<CowVal<'e, 'v>, ExecutionError> {
        Value::resolve_val(&self.expression, context)
    }

    /// Evaluates the expression and passes the value to `inspect`.
    ///
    /// # Errors
    /// Returns the message for a runtime error or an exceeded cost limit ([`COST_LIMIT_EXCEEDED`],
    /// [`BUDGET_EXHAUSTED`]).
    pub fn evaluate<T: Send>(
        &self,
        scope: &Scope<'_>,
        inspect: impl FnOnce(&dyn Val) -> Result<T, String> + Send,
    ) -> Result<T, String> {
        self.try_evaluate(scope, inspect).map_err(|error| error.to_string())
    }

    fn try_evaluate<T: Send>(
        &self,
        scope: &Scope<'_>,
        inspect: impl FnOnce(&dyn Val) -> Result<T, String> + Send,
    ) -> Result<T, RunError> {
        scope.budget().start_call();
        let result = scope.depth().descend(self.depth, || {
            let context = scope.context();
            let value = self.value(&context);
            // Evaluation may have absorbed a cost error and continued.
            match scope.budget().abort_reason() {
                Some(reason) => Err(RunError::Other(reason.to_string())),
                None => inspect(&*value?).map_err(RunError::Other),
            }
        });
        result.map_err(RunError::Other).flatten()
    }

    /// Evaluates the expression.
    ///
    /// # Errors
    /// See [`Program::evaluate`].
    pub fn run(&self, scope: &Scope<'_>) -> Result<EvalResult, String> {
        self.evaluate(scope, |value| Ok(to_eval_result(value)))
    }
}

/// Compiles an expression against typed variables and returns its result type.
///
/// # Errors
/// Returns syntax and type errors.
pub(crate) fn compile_typed<'s>(text: &str, declarations: &Declarations<'s>) -> Result<(Program, Type<'s>), String> {
    let depth = depth::check(text)?;
    let compile = || {
        let program = ENVIRONMENT.compile(text).map_err(|errors| errors.to_string())?;
        let (result_type, _) = check::check(program.expression(), program.source_info(), declarations)?;
        let mentions = program.references().variables().into_iter().map(String::from).collect();
        Ok((Program { expression: meter::metered(program.expression().clone()), mentions, depth }, result_type))
    };
    depth::with_large_stack(compile).flatten()
}

fn to_eval_result(value: &dyn Val) -> EvalResult {
    if let Some(flag) = value.downcast_ref::<CelBool>() {
        return EvalResult::Bool(*flag.inner());
    }
    match value.downcast_ref::<CelString<'_>>() {
        Some(text) => EvalResult::Text(text.inner().to_string()),
        None if value.get_type().name() == "null_type" => EvalResult::Null,
        None => EvalResult::Other(value.get_type().name().to_string()),
    }
}

/// Why an evaluation failed, with the upstream message.
#[derive(Debug, thiserror::Error)]
enum RunError {
    #[error("no such key: {0}")]
    NoSuchKey(String),
    #[error("{0}")]
    Other(String),
}

impl From<ExecutionError> for RunError {
    fn from(error: ExecutionError) -> RunError {
        match error {
            ExecutionError::NoSuchKey(key) => RunError::NoSuchKey(key.to_string()),
            other => RunError::Other(error_message(other)),
        }
    }
}

/// Converts an interpreter error to the upstream message.
fn error_message(error: ExecutionError) -> String {
    match error {
        ExecutionError::NoSuchKey(key) => RunError::NoSuchKey(key.to_string()).to_string(),
        ExecutionError::DivisionByZero(_) => "division by zero".into(),
        ExecutionError::RemainderByZero(_) => "modulus by zero".into(),
        ExecutionError::Overflow(..) => "integer overflow".into(),
        ExecutionError::IndexOutOfBounds(index) => match index {
            Value::Int(index) => format!("index out of bounds: {index}"),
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

/// Wraps a value in a CEL optional.
pub(crate) fn optional(value: Option<BoxedVal>) -> BoxedVal {
    Box::new(CelOptional::from(value))
}

/// Type identifiers available in every expression.
const TYPES: [&str; 11] =
    ["int", "uint", "double", "bool", "string", "bytes", "list", "map", "null_type", "type", "google"];

#[cfg(test)]
mod tests;
