//! Batch compilation of CEL expressions that are validated on write and evaluated later.

use super::types::{Declared, Type};
use super::{Declarations, ENVIRONMENT, check, depth, estimate};
use cel::Program;
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

/// The result of statically analyzing an expression.
pub(crate) struct AnalyzedExpression<'s> {
    pub kind: Type<'s>,
    /// Worst-case cost in units.
    pub cost_max: u64,
    names: Vec<String>,
}

impl AnalyzedExpression<'_> {
    pub fn mentions(&self, name: &str) -> bool {
        self.names.iter().any(|variable| variable == name)
    }
}

/// Compiles expressions on a large stack and caches them. Parsing dominates the cost, and the versions of a CRD share
/// most rules.
#[derive(Default)]
pub(crate) struct BatchCompiler {
    cache: RefCell<HashMap<String, Rc<Program>>>,
}

impl BatchCompiler {
    /// Runs `work` with a new compiler on a large stack.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub fn enter<T: Send>(work: impl FnOnce(&BatchCompiler) -> T + Send) -> Result<T, String> {
        depth::with_large_stack(|| work(&BatchCompiler::default()))
    }

    /// Analyzes an expression over values declared by `root`.
    ///
    /// # Errors
    /// Returns syntax and type errors.
    pub fn analyze<'s>(
        &self,
        text: &str,
        declarations: &Declarations<'s>,
        root: &Declared,
    ) -> Result<AnalyzedExpression<'s>, String> {
        let program = self.program(text)?;
        let (kind, types) = check::check(program.expression(), program.source_info(), declarations)?;
        let cost_max = estimate::cost_max(program.expression(), &types, root);
        Ok(AnalyzedExpression {
            kind,
            cost_max,
            names: program.references().variables().into_iter().map(String::from).collect(),
        })
    }

    fn program(&self, text: &str) -> Result<Rc<Program>, String> {
        if let Some(program) = self.cache.borrow().get(text) {
            return Ok(program.clone());
        }
        depth::check(text)?;
        let program = Rc::new(ENVIRONMENT.compile(text).map_err(|errors| errors.to_string())?);
        self.cache.borrow_mut().insert(text.to_string(), program.clone());
        Ok(program)
    }
}
