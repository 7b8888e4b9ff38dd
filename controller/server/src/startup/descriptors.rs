//! Raises the open file limit (`RLIMIT_NOFILE`), which connections and store files count against.

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// The target limit, if the hard limit allows it.
const TARGET_LIMIT: u64 = 65536;

/// Raises the soft limit towards [`TARGET_LIMIT`] and returns the resulting limit.
pub fn raise() -> u64 {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return 1024 };
    let wanted = TARGET_LIMIT.min(hard);
    if soft >= wanted {
        return soft;
    }

    match setrlimit(Resource::RLIMIT_NOFILE, wanted, hard) {
        Ok(()) => wanted,
        Err(error) => {
            tracing::warn!(%error, soft, wanted, "could not raise the open file limit; fewer connections will be accepted");
            soft
        }
    }
}
