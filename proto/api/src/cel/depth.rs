//! How deep an expression is, told from its text: reading one and asking one goes down with it, and must not go through the floor. So the deep ones get a floor of
//! their own, and those that are deeper than that are refused.

use std::sync::atomic::{AtomicUsize, Ordering};

/// The longest text, as upstream.
const BYTES_MAX: usize = 100_000;
const DEPTH_MAX: usize = 250;
/// What a server's thread has room for, whatever it was doing.
const SHALLOW: usize = 10;
/// Of expressions that ask for each other's values, all together.
const TOGETHER_MAX: usize = 4 * DEPTH_MAX;
/// Enough for either, in a build without optimization as well. What is not used is never there.
const STACK_BYTES: usize = 128 << 20;

/// How deep down the asking is at this moment.
#[derive(Debug, Default)]
pub(super) struct Depth(AtomicUsize);

impl Depth {
    /// Asks an expression of such a depth, where there is room for it.
    ///
    /// # Errors
    /// There is none.
    pub fn down<T: Send>(&self, depth: usize, ask: impl FnOnce() -> T + Send) -> Result<T, String> {
        let before = self.0.fetch_add(depth + 1, Ordering::Relaxed);
        let after = before + depth + 1;
        let answer = if after > TOGETHER_MAX {
            Err(format!(
                "variables are nested too deeply: more than {TOGETHER_MAX} operators, members or brackets hang on each other"
            ))
        } else if before <= SHALLOW && after > SHALLOW {
            roomy(ask)
        } else {
            Ok(ask())
        };
        self.0.fetch_sub(depth + 1, Ordering::Relaxed);
        answer
    }
}

/// Does something that goes deep down in a thread that has room for it.
///
/// # Errors
/// The system has no thread to give.
pub(super) fn roomy<T: Send>(work: impl FnOnce() -> T + Send) -> Result<T, String> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("expression".into()).stack_size(STACK_BYTES);
        let thread = thread.spawn_scoped(scope, work);
        let thread =
            thread.map_err(|error| format!("there is no thread to read or ask a deep expression in: {error}"))?;
        thread.join().or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// How deep a text is.
///
/// # Errors
/// The text is too long, or too much in it hangs on each other: `1 + 1 + 1`, `a.b.c`, `((a))`. What `&&` and `||` join lies side by side.
pub(super) fn check(text: &str) -> Result<usize, String> {
    if text.len() > BYTES_MAX {
        return Err(format!("expression code point size exceeds limit: size: {}, limit {BYTES_MAX}", text.len()));
    }
    let found = depth(text);
    if found > DEPTH_MAX {
        return Err(format!(
            "expression is nested too deeply: more than {DEPTH_MAX} operators, members or brackets hang on each other"
        ));
    }
    Ok(found)
}

/// What stands between two brackets, as far as it is read.
#[derive(Default)]
struct Level {
    /// `?` and `:`, which hang on each other whatever stands between them.
    choices: usize,
    /// Operators, members and brackets since the last `&&`, `||` or comma.
    count: usize,
    /// The deepest of those brackets.
    inner: usize,
    /// The deepest before that.
    most: usize,
}

impl Level {
    fn depth(&self) -> usize {
        self.most.max(self.choices + self.count + self.inner)
    }

    fn part(&mut self) {
        *self = Level { most: self.depth(), choices: self.choices, ..Level::default() };
    }
}

/// At most so many things hang on each other. It may be less: the sides of an operator count together.
fn depth(text: &str) -> usize {
    let (mut around, mut level): (Vec<Level>, Level) = Default::default();
    let close = |around: &mut Vec<Level>, level: &mut Level| {
        let Some(mut outer) = around.pop() else { return false };
        outer.inner = outer.inner.max(level.depth());
        *level = outer;
        true
    };
    let (mut rest, mut before) = (text.chars(), ' ');
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    while let Some(c) = rest.next() {
        let next = rest.clone().next();
        match c {
            '"' | '\'' => skip_text(c, before.eq_ignore_ascii_case(&'r'), &mut rest),
            '/' if next == Some('/') => rest.by_ref().take_while(|c| *c != '\n').for_each(drop),
            '(' | '[' | '{' => {
                level.count += 1;
                around.push(std::mem::take(&mut level));
            }
            ')' | ']' | '}' => drop(close(&mut around, &mut level)),
            ',' => {
                level.part();
                level.choices = 0;
            }
            '&' | '|' => level.part(),
            '?' | ':' => level.choices += 1,
            '+' | '-' | '*' | '/' | '%' | '.' | '<' | '>' | '=' | '!' => level.count += 1,
            // `in`, the only operator that is a word.
            'i' if next == Some('n') && !is_word(before) && !rest.clone().nth(1).is_some_and(is_word) => {
                level.count += 1
            }
            _ => {}
        }
        before = c;
    }
    while close(&mut around, &mut level) {}
    level.depth()
}

/// Goes behind the end of a text that has begun: with one quote or three, and with signs of escape that count or not.
fn skip_text(quote: char, is_raw: bool, rest: &mut std::str::Chars<'_>) {
    let end = match rest.as_str().starts_with([quote]) {
        true if rest.as_str()[1..].starts_with(quote) => {
            rest.by_ref().take(2).for_each(drop);
            3
        }
        _ => 1,
    };
    let mut quotes = 0;
    while let Some(c) = rest.next() {
        quotes = if c == quote { quotes + 1 } else { 0 };
        if quotes == end {
            return;
        }
        if c == '\\' && !is_raw {
            rest.next();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_hangs_on_each_other_is_counted() {
        let check = |text: &str, expect: usize| assert_eq!(depth(text), expect, "{text}");
        check("a", 0);
        check("a.b.c", 2);
        check("a.b && a.c || a.d", 1);
        check("((a))", 2);
        check("f(a.b, a.c).d", 3);
        check("f(f(a.b.c).d.e).f", 7);
        check("a ? b : c && d ? e : f.g", 5);
        check("a in [min, b]", 2);
        check("((a.b", 3);
        check("'a.b.c' + \"\\\".\"", 1);
        check("a // ....\n.b", 1);
        check(r"r'\' + 1 + '.'", 2);
        check(r"'\' + 1 + '.'", 1);
        check("'''a'.''' + 1", 1);
        check("'' + 1 + ''", 2);
    }

    #[test]
    fn deep_ones_are_refused() {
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
