//! Handshake of the protocol that transfers image layers between nodes.

use sha2::{Digest as _, Sha256};
use std::time::Duration;

pub(super) const YES: u8 = 1;

/// Timeout for everything before the tar.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// Proves that a key's holder knows a layer's digest. The ticket does not reveal the digest and is useless with another
/// key.
pub(super) fn ticket(layer: &str, key_hash: &str) -> [u8; 32] {
    Sha256::digest(format!("{layer} for {key_hash}")).into()
}
