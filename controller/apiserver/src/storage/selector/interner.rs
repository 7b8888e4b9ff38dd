//! String interning for the label and field selector index. Thousands of objects share a few dozen label strings.

use std::collections::HashSet;
use std::sync::Arc;

pub type Symbol = Arc<str>;

/// The set of interned strings.
#[derive(Default)]
pub struct Interner(HashSet<Symbol>);

impl Interner {
    /// Returns the shared copy of a string.
    pub fn intern(&mut self, text: &str) -> Symbol {
        if let Some(symbol) = self.0.get(text) {
            return symbol.clone();
        }
        let symbol = Symbol::from(text);
        self.0.insert(symbol.clone());
        symbol
    }

    /// Releases a string, and frees it if this was the last user.
    pub fn release(&mut self, symbol: Symbol) {
        // One in the set, one here.
        if Arc::strong_count(&symbol) <= 2 {
            self.0.remove(&symbol);
        }
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.0.len()
    }
}
