//! Build errors, with the Dockerfile line that they refer to.

use std::fmt;
use std::path::Path;

pub use skiff_context::error::{SourceLine, sanitize};

/// A build or Dockerfile parsing error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    /// The failed operation, its target and the cause.
    pub message: String,
    /// The related Dockerfile line, if any.
    pub location: Option<Box<SourceLine>>,
    /// The exit code of a failed command.
    pub exit_code: Option<i32>,
}

/// Result of this crate.
pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    /// Creates an error without a location.
    pub fn new(message: impl Into<String>) -> Error {
        Error { message: message.into(), location: None, exit_code: None }
    }

    /// Creates an error for a failed file operation, such as `read` or `write`.
    pub fn io(verb: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Error {
        let describe = skiff_context::error::Error::io(verb, path);
        move |error| describe(error).into()
    }

    /// Attaches a location unless the error has one.
    pub fn at(mut self, location: &SourceLine) -> Error {
        self.location.get_or_insert_with(|| Box::new(location.clone()));
        self
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(location) = &self.location else { return f.write_str(&self.message) };
        location.write(&self.message, f)
    }
}

impl std::error::Error for Error {}

impl From<skiff_oci::Error> for Error {
    fn from(error: skiff_oci::Error) -> Error {
        skiff_runtime::Error::from(error).into()
    }
}

impl From<skiff_runtime::Error> for Error {
    fn from(error: skiff_runtime::Error) -> Error {
        Error::new(error.to_string())
    }
}

impl From<skiff_context::error::Error> for Error {
    fn from(error: skiff_context::error::Error) -> Error {
        Error { message: error.message, location: error.location, exit_code: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_shows_source_line() {
        let location = SourceLine { file: "Dockerfile".into(), line: 3, text: "RUNN make\u{1b}[2J".into() };
        let error = Error::new("there is no instruction RUNN").at(&location);
        let relocated = error.clone().at(&SourceLine::default());
        assert_eq!(error.to_string(), "Dockerfile:3: there is no instruction RUNN\n     3 | RUNN make\u{fffd}[2J");
        assert_eq!(error, relocated);
    }
}
