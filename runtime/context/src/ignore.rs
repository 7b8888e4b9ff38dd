//! `.dockerignore` parsing and matching.
//!
//! The last pattern that matches a file or one of its ancestors wins. Source: Dockerfile reference, "`.dockerignore`
//! files".

use crate::error::{Error, Result, SourceLine};
use crate::pattern::PathPattern;
use std::path::Path;

/// Size limits, generous for a hand-written file.
const FILE_BYTES_MAX: usize = 1 << 20;
const RULES_MAX: usize = 5000;

/// The patterns of a file, in their order.
#[derive(Debug, Clone, Default)]
pub struct DockerIgnore {
    rules: Vec<Rule>,
}

#[derive(Debug, Clone)]
struct Rule {
    pattern: PathPattern,
    /// A `!` pattern, which re-includes ignored paths.
    is_negated: bool,
}

impl DockerIgnore {
    /// Parses an ignore file. `file` is its name, for errors.
    ///
    /// # Errors
    /// Fails on an invalid pattern or too many patterns.
    pub fn read(file: &str, text: &str) -> Result<DockerIgnore> {
        if text.len() > FILE_BYTES_MAX {
            return Err(Error::new(format!("{file} has {} bytes, more than {FILE_BYTES_MAX}", text.len())));
        }

        let mut ignore = DockerIgnore::default();
        for (number, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
            if !line.starts_with('#') {
                let source_line = || SourceLine { file: file.to_owned(), line: number + 1, text: line.to_owned() };
                if line.contains(char::REPLACEMENT_CHARACTER) {
                    return Err(Error::new("this pattern is not UTF-8; save the file as UTF-8").at(&source_line()));
                }
                ignore.add(line).map_err(|message| Error::new(message).at(&source_line()))?;
            }
        }
        Ok(ignore)
    }

    /// Adds a pattern, which overrides earlier ones.
    ///
    /// # Errors
    /// Fails if the pattern is invalid.
    pub fn add(&mut self, line: &str) -> std::result::Result<(), String> {
        let line = line.trim();
        let (is_negated, pattern) = line.strip_prefix('!').map_or((false, line), |pattern| (true, pattern.trim()));
        let pattern = clean(pattern);

        if pattern.is_empty() {
            return if is_negated && line == "!" { Err("! is not followed by a pattern".into()) } else { Ok(()) };
        }
        if self.rules.len() == RULES_MAX {
            return Err(format!("there are more than {RULES_MAX} patterns; list directories instead of their files"));
        }

        self.rules.push(Rule { pattern: PathPattern::new(&pattern, true)?, is_negated });
        Ok(())
    }

    /// Whether a path (relative to the context) is ignored.
    pub fn ignores(&self, path: &Path) -> bool {
        let mut is_ignored = false;
        for rule in &self.rules {
            // This rule could not change the result.
            if rule.is_negated != is_ignored {
                continue;
            }
            let mut ancestors = path.ancestors().take_while(|path| !path.as_os_str().is_empty());
            if ancestors.any(|path| rule.pattern.matches(path.as_os_str().as_encoded_bytes())) {
                is_ignored = !rule.is_negated;
            }
        }
        is_ignored
    }

    /// Whether any pattern may re-include a path under an ignored directory.
    pub fn has_exceptions(&self) -> bool {
        self.rules.iter().any(|rule| rule.is_negated)
    }
}

/// Removes `.`, `..` and redundant slashes. It operates on text, because a pattern may have dots in brackets.
fn clean(pattern: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in pattern.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    parts.join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_match_decides() {
        let check = |text: &str, ignored: &[&str], included: &[&str]| {
            let ignore = DockerIgnore::read(".dockerignore", text).unwrap();
            for (paths, expected) in [(ignored, true), (included, false)] {
                for path in paths {
                    assert_eq!(ignore.ignores(Path::new(path)), expected, "{text:?} {path}");
                }
            }
        };

        let reference = "# comment\n*/temp*\n*/*/temp*\ntemp?\n";
        check(
            reference,
            &["somedir/temporary.txt", "somedir/temp/x", "somedir/subdir/temporary.txt", "tempa"],
            &["temp", "a", "a/b/c/temp"],
        );
        check("*.md\n!README.md", &["a.md"], &["README.md", "d/a.md"]);
        check("*.md\n!README*.md\nREADME-secret.md", &["README-secret.md"], &["README.md"]);
        check("*.md\nREADME-secret.md\n!README*.md", &["a.md"], &["README-secret.md"]);
        check("**/*.go", &["a.go", "b/c/a.go"], &["a.god"]);
        check("/foo/bar", &["foo/bar", "foo/bar/x"], &["bar", "x/foo/bar", "foo"]);
        check("*\n!src\n!go.mod", &["a", "a/src"], &["src", "src/x/y", "go.mod"]);
        check("node_modules\n!node_modules/keep", &["node_modules", "node_modules/x"], &["node_modules/keep"]);
        check(" ./a/../b/ \n\n.\n", &["b", "b/c"], &["a"]);
        check("a\nb", &["a", "b"], &["a\nb"]);
        check("", &[], &["a"]);
    }

    #[test]
    fn errors_name_the_invalid_line() {
        let error = DockerIgnore::read(".dockerignore", "a\n[b\n").unwrap_err().to_string();
        assert!(error.starts_with(".dockerignore:2: ") && error.ends_with("| [b"), "{error}");
        assert!(DockerIgnore::read("f", "!").is_err());
        assert!(DockerIgnore::read("f", &"a\n".repeat(1 << 20)).is_err());
    }
}
