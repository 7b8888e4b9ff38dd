//! Errors, which name the operation, its target and the cause.

use std::path::Path;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{what}: {source}")]
    Io { what: String, source: std::io::Error },
    /// An invalid name or digest.
    #[error("{what} {value:?} cannot be used: {reason}")]
    Invalid { what: &'static str, value: String, reason: String },
    #[error(
        "{what}: digest is {actual}, expected {expected}; the content is corrupt or was tampered with, fetch it again"
    )]
    Digest { what: String, expected: String, actual: String },
    /// A malformed archive or document.
    #[error("{what} is not well formed: {reason}")]
    Format { what: String, reason: String },
    #[error("pushing {image}: {reason}")]
    Push { image: String, reason: String },
}

pub type Result<T> = std::result::Result<T, Error>;

/// Adds the operation to an I/O error.
pub(crate) trait Context<T> {
    fn context(self, action: impl FnOnce() -> String) -> Result<T>;
}

impl<T> Context<T> for std::io::Result<T> {
    fn context(self, action: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|source| Error::Io { what: action(), source })
    }
}

/// Formats an operation such as `read /a/b`.
pub(crate) fn on(verb: &'static str, path: &Path) -> impl FnOnce() -> String {
    move || format!("{verb} {}", path.display())
}
