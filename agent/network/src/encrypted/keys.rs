//! A node's key, and how it shows the others that this is its own.
//!
//! WireGuard knows a peer by its key alone, so a node that published another's would decide where that one's packets are sent. Keys of X25519 cannot sign; so a node makes one
//! of Ed25519 and signs its name, and WireGuard uses the same point on the equivalent curve (RFC 7748, 4.1; RFC 8032, 5.1.5).

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use anyhow::{Context as _, Result};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use curve25519_dalek::edwards::CompressedEdwardsY;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use sha2::{Digest as _, Sha512};
use skiff_netlink::wireguard::Key;

/// Both halves.
pub struct Pair {
    seed: Key,
    signer: Ed25519KeyPair,
}

impl Pair {
    pub fn of(seed: Key) -> Option<Pair> {
        Some(Pair { seed, signer: Ed25519KeyPair::from_seed_unchecked(&seed).ok()? })
    }

    /// None where the file is not there, or not whole.
    pub fn load(file: &Path) -> Option<Pair> {
        Pair::of(std::fs::read(file).ok()?.try_into().ok()?)
    }

    /// A new one, which is on the disk before anybody hears of it.
    pub fn make(file: &Path) -> Result<Pair> {
        let seed = ring::rand::generate::<Key>(&ring::rand::SystemRandom::new()).ok();
        let pair = seed.and_then(|seed| Pair::of(seed.expose())).context("the kernel gives no random numbers")?;
        let made = std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(file);
        let written = made.and_then(|mut made| made.write_all(&pair.seed).and_then(|()| made.sync_all()));
        written.with_context(|| format!("write {}", file.display()))?;
        Ok(pair)
    }

    /// As WireGuard takes it.
    pub fn private(&self) -> Key {
        let hash = Sha512::digest(self.seed);
        std::array::from_fn(|at| hash[at])
    }

    /// What the node of this name publishes.
    pub fn claim(&self, node: &str) -> String {
        BASE64_STANDARD.encode([self.signer.public_key().as_ref(), self.signer.sign(&signed(node)).as_ref()].concat())
    }
}

/// The public key as WireGuard takes it, if the claim is this node's.
pub fn verified(claim: &str, node: &str) -> Option<Key> {
    let bytes = BASE64_STANDARD.decode(claim).ok()?;
    let (public, signature) = bytes.split_first_chunk::<32>()?;
    UnparsedPublicKey::new(&ED25519, public).verify(&signed(node), signature).ok()?;
    let point = CompressedEdwardsY(*public).decompress().filter(|point| !point.is_small_order())?;
    Some(point.to_montgomery().to_bytes())
}

fn signed(node: &str) -> Vec<u8> {
    format!("the WireGuard key of the Skiff node {node}").into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use boringtun::x25519::{PublicKey, StaticSecret};

    #[test]
    fn a_claim_is_good_for_its_node_only() {
        let pair = Pair::of([7; 32]).unwrap();
        let (claim, public) = (pair.claim("a"), PublicKey::from(&StaticSecret::from(pair.private())));
        assert_eq!(verified(&claim, "a"), Some(public.to_bytes()));
        assert_eq!(verified(&claim, "thief"), None);
        for odd in ["", "?", &claim[..44], &"A".repeat(128)] {
            assert_eq!(verified(odd, "a"), None);
        }
    }
}
