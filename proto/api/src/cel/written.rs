//! Expressions that are judged when they are written, many at a time, and asked later.

use super::types::{Declared, Type};
use super::{ENVIRONMENT, Names, check, depth, estimate};
use cel::Program;
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

/// What is known of an expression before it is asked.
pub(crate) struct Written<'s> {
    pub kind: Type<'s>,
    /// What it costs at most, in units.
    pub cost_max: u64,
    names: Vec<String>,
}

impl Written<'_> {
    pub fn mentions(&self, name: &str) -> bool {
        self.names.iter().any(|known| known == name)
    }
}

/// Where expressions can be read one after the other, however deep they go. What was read once is known: the versions of a kind have most rules in common, and nothing
/// takes as long as reading.
#[derive(Default)]
pub(crate) struct Room {
    known: RefCell<HashMap<String, Rc<Program>>>,
}

impl Room {
    /// Does some work there.
    ///
    /// # Errors
    /// The system has no thread to give.
    pub fn enter<T: Send>(work: impl FnOnce(&Room) -> T + Send) -> Result<T, String> {
        depth::roomy(|| work(&Room::default()))
    }

    /// Reads an expression over values that `root` declares.
    ///
    /// # Errors
    /// What cannot be read, and what is certainly wrong, in upstream's words.
    pub fn read<'s>(&self, text: &str, names: &Names<'s>, root: &Declared) -> Result<Written<'s>, String> {
        let program = self.program(text)?;
        let (kind, types) = check::check(program.expression(), program.source_info(), names)?;
        let cost_max = estimate::cost_max(program.expression(), &types, root);
        Ok(Written { kind, cost_max, names: program.references().variables().into_iter().map(String::from).collect() })
    }

    fn program(&self, text: &str) -> Result<Rc<Program>, String> {
        if let Some(known) = self.known.borrow().get(text) {
            return Ok(known.clone());
        }
        depth::check(text)?;
        let program = Rc::new(ENVIRONMENT.compile(text).map_err(|errors| errors.to_string())?);
        self.known.borrow_mut().insert(text.to_string(), program.clone());
        Ok(program)
    }
}
