//! Nesting depth limits for CEL expressions.
//!
//! Parsing and evaluation are recursive, so depth is estimated from the text first. Deep expressions run on a thread
//! with a large stack, and those over the limit are rejected.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Maximum expression length, as upstream.
const BYTES_MAX: usize = 100_000;
const DEPTH_MAX: usize = 250;
/// Depth that is always safe on a regular server thread.
const SHALLOW_DEPTH_MAX: usize = 10;
/// Maximum combined depth of expressions that reference each other.
const COMBINED_DEPTH_MAX: usize = 4 * DEPTH_MAX;
/// Sufficient for both limits, even in unoptimized builds. Unused stack pages are never committed.
const STACK_BYTES: usize = 128 << 20;

/// The current evaluation depth.
#[derive(Debug, Default)]
pub(super) struct Depth(AtomicUsize);

impl Depth {
    /// Runs `evaluate` for an expression of the given depth, switching to a large stack if needed.
    ///
    /// # Errors
    /// Fails if the combined depth exceeds the limit or a thread cannot be spawned.
    pub fn descend<T: Send>(&self, depth: usize, evaluate: impl FnOnce() -> T + Send) -> Result<T, String> {
        let outer_depth = self.0.fetch_add(depth + 1, Ordering::Relaxed);
        let total_depth = outer_depth + depth + 1;
        let result = if total_depth > COMBINED_DEPTH_MAX {
            Err(format!(
                "variables are nested too deeply: more than {COMBINED_DEPTH_MAX} levels of operators, field selections or brackets"
            ))
        } else if outer_depth <= SHALLOW_DEPTH_MAX && total_depth > SHALLOW_DEPTH_MAX {
            with_large_stack(evaluate)
        } else {
            Ok(evaluate())
        };
        self.0.fetch_sub(depth + 1, Ordering::Relaxed);
        result
    }
}

/// Runs deeply recursive work on a thread with a large stack.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub(super) fn with_large_stack<T: Send>(work: impl FnOnce() -> T + Send) -> Result<T, String> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("expression".into()).stack_size(STACK_BYTES);
        let thread = thread.spawn_scoped(scope, work);
        let thread =
            thread.map_err(|error| format!("failed to spawn a thread for a deeply nested expression: {error}"))?;
        thread.join().or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Returns the nesting depth of an expression.
///
/// # Errors
/// Fails if the text is too long or nested too deeply, as in long chains of `1 + 1 + 1`, `a.b.c` or `((a))`. Operands
/// of `&&` and `||` do not add depth.
pub(super) fn check(text: &str) -> Result<usize, String> {
    if text.len() > BYTES_MAX {
        return Err(format!("the expression has {} bytes, and the limit is {BYTES_MAX}", text.len()));
    }
    let nesting = depth(text);
    if nesting > DEPTH_MAX {
        return Err(format!(
            "expression is nested too deeply: more than {DEPTH_MAX} levels of operators, field selections or brackets"
        ));
    }
    Ok(nesting)
}

/// Scanner state for one bracket level.
#[derive(Default)]
struct Level {
    /// Count of `?` and `:`, which nest regardless of the operators between them.
    conditionals: usize,
    /// Operators, field selections and brackets since the last `&&`, `||` or comma.
    count: usize,
    /// Maximum depth inside those brackets.
    inner: usize,
    /// Maximum depth of earlier operands.
    operand_max: usize,
}

impl Level {
    fn depth(&self) -> usize {
        self.operand_max.max(self.conditionals + self.count + self.inner)
    }

    fn end_operand(&mut self) {
        *self = Level { operand_max: self.depth(), conditionals: self.conditionals, ..Level::default() };
    }
}

/// An upper bound on the nesting depth. Both sides of an operator are counted together.
fn depth(text: &str) -> usize {
    let mut outer_levels: Vec<Level> = Vec::new();
    let mut level = Level::default();
    let close = |outer_levels: &mut Vec<Level>, level: &mut Level| {
        let Some(mut outer) = outer_levels.pop() else { return false };
        outer.inner = outer.inner.max(level.depth());
        *level = outer;
        true
    };

    let mut rest = text.chars();
    let mut previous = ' ';
    let is_word = |character: char| character.is_ascii_alphanumeric() || character == '_';
    while let Some(character) = rest.next() {
        let next = rest.clone().next();
        match character {
            '"' | '\'' => skip_string_literal(character, previous.eq_ignore_ascii_case(&'r'), &mut rest),
            '/' if next == Some('/') => rest.by_ref().take_while(|character| *character != '\n').for_each(drop),
            '(' | '[' | '{' => {
                level.count += 1;
                outer_levels.push(std::mem::take(&mut level));
            }
            ')' | ']' | '}' => {
                close(&mut outer_levels, &mut level);
            }
            ',' => {
                level.end_operand();
                level.conditionals = 0;
            }
            '&' | '|' => level.end_operand(),
            '?' | ':' => level.conditionals += 1,
            '+' | '-' | '*' | '/' | '%' | '.' | '<' | '>' | '=' | '!' => level.count += 1,
            // `in` is the only keyword operator.
            'i' if next == Some('n') && !is_word(previous) && !rest.clone().nth(1).is_some_and(is_word) => {
                level.count += 1
            }
            _ => {}
        }
        previous = character;
    }

    while close(&mut outer_levels, &mut level) {}
    level.depth()
}

/// Skips the rest of a string literal: single or triple quoted, raw or with escapes.
fn skip_string_literal(quote: char, is_raw: bool, rest: &mut std::str::Chars<'_>) {
    let closing_quotes = match rest.as_str().starts_with([quote]) {
        true if rest.as_str()[1..].starts_with(quote) => {
            rest.by_ref().take(2).for_each(drop);
            3
        }
        _ => 1,
    };
    let mut quotes = 0;
    while let Some(character) = rest.next() {
        quotes = if character == quote { quotes + 1 } else { 0 };
        if quotes == closing_quotes {
            return;
        }
        if character == '\\' && !is_raw {
            rest.next();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_nesting_depth() {
        for (text, expected) in [
            ("a", 0),
            ("a.b.c", 2),
            ("a.b && a.c || a.d", 1),
            ("((a))", 2),
            ("f(a.b, a.c).d", 3),
            ("f(f(a.b.c).d.e).f", 7),
            ("a ? b : c && d ? e : f.g", 5),
            ("a in [min, b]", 2),
            ("((a.b", 3),
            ("'a.b.c' + \"\\\".\"", 1),
            ("a // ....\n.b", 1),
            (r"r'\' + 1 + '.'", 2),
            (r"'\' + 1 + '.'", 1),
            ("'''a'.''' + 1", 1),
            ("'' + 1 + ''", 2),
        ] {
            assert_eq!(depth(text), expected, "{text}");
        }
    }

    #[test]
    fn rejects_deeply_nested_expressions() {
        for text in [
            vec!["1"; 5000].join("+"),
            format!("{}1{}", "(".repeat(5000), ")".repeat(5000)),
            format!("a{}", ".a".repeat(5000)),
            format!("a{}", "[0]".repeat(5000)),
            format!("{}true", "!".repeat(5000)),
            "a".repeat(BYTES_MAX + 1),
        ] {
            assert!(super::check(&text).is_err(), "{}", &text[..40]);
        }

        assert_eq!(super::check(&vec!["a.b == 1"; 5000].join(" && ")), Ok(3));
    }
}
