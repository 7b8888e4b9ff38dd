//! Runtime errors, which name the operation, its target and the cause.

use skiff_oci::registry::distribution::RegistryError;
use std::path::{Path, PathBuf};

/// A runtime error. Variants exist for the cases that callers distinguish.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A system call or file operation failed.
    #[error("{what}: {source}")]
    Io {
        /// The operation and its target.
        what: String,
        /// The cause.
        source: std::io::Error,
    },
    /// The helper rejected or failed a request, with this message.
    #[error("{0}")]
    Helper(String),
    /// The helper could not start.
    #[error("{0}")]
    Launch(String),
    /// A request could not be encoded, or the helper's reply does not fit it.
    #[error("{0}")]
    Protocol(String),
    /// The pod's helper is older than a feature that the container needs.
    #[error("this pod was created by an earlier version without {feature} support; delete and recreate it")]
    OldHelper {
        /// `seccomp profile`, `CDI hook`, ...
        feature: &'static str,
    },
    /// The kernel lacks a container's AppArmor profile.
    #[error("apparmor profile not found {profile}: {cause}")]
    AppArmor {
        /// Its name.
        profile: String,
        /// Why, and the next step.
        cause: String,
    },
    /// A container's `poststart` hook failed, with this message.
    #[error("{0}")]
    Hook(String),
    /// A blocking task panicked or was cancelled.
    #[error("{what}: {cause}")]
    Task {
        /// The operation.
        what: &'static str,
        /// The cause.
        cause: tokio::task::JoinError,
    },
    /// The pod's helper has exited, and the pod with it.
    #[error("the helper of pod {pod} no longer responds ({cause}); the pod has ended and can be deleted and recreated")]
    HelperGone {
        /// The pod's ID.
        pod: String,
        /// The socket error.
        cause: String,
    },
    /// The named object does not exist.
    #[error("no {kind} {name:?} here")]
    NotFound {
        /// `image`, `container`, ...
        kind: &'static str,
        /// The requested name.
        name: String,
    },
    /// An invalid name, path or number.
    #[error("{what} {value:?} cannot be used: {reason}")]
    Invalid {
        /// The kind of input.
        what: &'static str,
        /// Its value.
        value: String,
        /// The violated rule and how to fix it.
        reason: String,
    },
    /// Content that does not match its digest.
    #[error(
        "{what}: digest is {actual}, expected {expected}; the content is corrupt or was tampered with, fetch it again"
    )]
    Digest {
        /// The blob.
        what: String,
        /// The expected digest.
        expected: String,
        /// The computed digest.
        actual: String,
    },
    /// A malformed archive or document.
    #[error("{what} is not well formed: {reason}")]
    Format {
        /// The document.
        what: String,
        /// The problem.
        reason: String,
    },
    /// An image pull failed.
    #[error("pulling {image}: {reason}")]
    Pull {
        /// The reference.
        image: String,
        /// The registry or network error.
        reason: String,
        /// The registry reported that the image does not exist or is not accessible.
        not_found: bool,
    },
    /// An image push failed.
    #[error("pushing {image}: {reason}")]
    Push {
        /// The destination name.
        image: String,
        /// The registry or network error.
        reason: String,
    },
}

impl Error {
    /// Whether the error is a full disk or an exceeded quota.
    pub fn is_disk_full(&self) -> bool {
        use std::io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self, Error::Io { source, .. } if matches!(source.kind(), StorageFull | QuotaExceeded))
    }
}

impl From<skiff_oci::Error> for Error {
    fn from(error: skiff_oci::Error) -> Error {
        match error {
            skiff_oci::Error::Io { what, source } => Error::Io { what, source },
            skiff_oci::Error::Invalid { what, value, reason } => Error::Invalid { what, value, reason },
            skiff_oci::Error::Digest { what, expected, actual } => Error::Digest { what, expected, actual },
            skiff_oci::Error::Format { what, reason } => Error::Format { what, reason },
            skiff_oci::Error::Push { image, reason } => Error::Push { image, reason },
        }
    }
}

impl From<Error> for RegistryError {
    fn from(error: Error) -> RegistryError {
        RegistryError::Store(error.into())
    }
}

/// Result of this crate.
pub type Result<T> = std::result::Result<T, Error>;

/// Adds context to an I/O error.
pub(crate) trait Context<T> {
    fn context(self, action: impl FnOnce() -> String) -> Result<T>;
}

impl<T> Context<T> for std::io::Result<T> {
    fn context(self, action: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|source| Error::Io { what: action(), source })
    }
}

impl<T> Context<T> for nix::Result<T> {
    fn context(self, action: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|errno| Error::Io { what: action(), source: errno.into() })
    }
}

/// Formats an operation such as `read /a/b` for an error's `what`.
pub(crate) fn on(verb: &'static str, path: &Path) -> impl FnOnce() -> String {
    let path: PathBuf = path.to_owned();
    move || format!("{verb} {}", path.display())
}

/// Rejects names that are unsafe as a path component.
pub(crate) fn check_name(subject: &'static str, value: &str) -> Result<()> {
    let is_valid = !value.is_empty()
        && value.len() <= 200
        && !value.starts_with('.')
        && value.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.'));
    if is_valid {
        return Ok(());
    }
    let reason = "use 1 to 200 of the characters a-z A-Z 0-9 - _ . and no leading dot".into();
    Err(Error::Invalid { what: subject, value: value.into(), reason })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_must_be_short_path_components() {
        let check = |value: &str, expected: bool| assert_eq!(check_name("id", value).is_ok(), expected, "{value}");
        check("web-0", true);
        check("7f0c9b1e-1111-2222-3333-444455556666", true);
        check("", false);
        check("..", false);
        check("a/b", false);
        check(&"a".repeat(201), false);
    }
}
