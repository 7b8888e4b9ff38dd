//! Handshake of the layer transfer protocol between nodes.

use sha2::{Digest as _, Sha256};
use std::time::Duration;

pub(super) const YES: u8 = 1;

/// For all that comes before the tar.
pub(super) const AGREED_WITHIN: Duration = Duration::from_secs(3);

/// Shows that the holder of a key knows a layer's name. Who hears it learns no name, and cannot use it with a key of their own.
pub(super) fn ticket(layer: &str, key_hash: &str) -> [u8; 32] {
    Sha256::digest(format!("{layer} for {key_hash}")).into()
}
