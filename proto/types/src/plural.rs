//! Writes a number with its noun, for messages.

use std::fmt::Display;

/// `1 server` or `3 servers`. The plural of `noun` must end in a plain s.
pub fn count(number: impl Display, noun: &str) -> String {
    let number = number.to_string();
    let ending = if number == "1" { "" } else { "s" };
    format!("{number} {noun}{ending}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_is_singular() {
        assert_eq!([0, 1, 11].map(|number| count(number, "node")), ["0 nodes", "1 node", "11 nodes"]);
    }
}
