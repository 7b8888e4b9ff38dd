//! Errors in a context, with the line of a file that they refer to.

use std::fmt;
use std::path::Path;

/// Maximum number of characters of a source line to display.
const SHOWN_MAX: usize = 200;

/// A line of a Dockerfile or an ignore file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourceLine {
    /// The file name as given.
    pub file: String,
    /// The 1-based line at which the instruction starts.
    pub line: usize,
    /// The source text.
    pub text: String,
}

impl SourceLine {
    /// Writes a message about this line, and quotes the line.
    pub fn write(&self, message: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text: String = sanitize(&self.text).chars().take(SHOWN_MAX).collect();
        write!(f, "{}:{}: {message}\n{:>6} | {text}", self.file, self.line, self.line)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    pub message: String,
    pub location: Option<Box<SourceLine>>,
}

pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub fn new(message: impl Into<String>) -> Error {
        Error { message: message.into(), location: None }
    }

    /// Creates an error for a failed file operation, such as `read` or `write`.
    pub fn io(verb: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Error {
        move |error| Error::new(format!("{verb} {}: {error}", sanitize(&path.to_string_lossy())))
    }

    pub fn at(self, location: &SourceLine) -> Error {
        Error { location: Some(Box::new(location.clone())), ..self }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.location {
            Some(location) => location.write(&self.message, f),
            None => f.write_str(&self.message),
        }
    }
}

impl std::error::Error for Error {}

/// Replaces control characters in untrusted text for terminal output.
pub fn sanitize(text: &str) -> String {
    text.chars().map(|character| if character.is_control() { char::REPLACEMENT_CHARACTER } else { character }).collect()
}
