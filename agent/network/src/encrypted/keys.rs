//! A node's WireGuard key, with a signed proof of ownership.
//!
//! WireGuard identifies peers by key alone, so a node that published another's key could redirect its traffic. X25519
//! keys cannot sign, so a node signs its name with an Ed25519 key, and WireGuard uses the same point on the equivalent
//! curve (RFC 7748, 4.1; RFC 8032, 5.1.5).

use anyhow::{Context as _, Result};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use curve25519_dalek::edwards::CompressedEdwardsY;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use sha2::{Digest as _, Sha512};
use skiff_netlink::wireguard::Key;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// A node's key pair.
pub struct NodeKeyPair {
    seed: Key,
    signer: Ed25519KeyPair,
}

impl NodeKeyPair {
    pub fn from_seed(seed: Key) -> Option<NodeKeyPair> {
        Some(NodeKeyPair { seed, signer: Ed25519KeyPair::from_seed_unchecked(&seed).ok()? })
    }

    /// `None` if the file is missing or truncated.
    pub fn load(file: &Path) -> Option<NodeKeyPair> {
        NodeKeyPair::from_seed(std::fs::read(file).ok()?.try_into().ok()?)
    }

    /// Generates a key and syncs it to disk before it can be published.
    pub fn generate(file: &Path) -> Result<NodeKeyPair> {
        let seed = ring::rand::generate::<Key>(&ring::rand::SystemRandom::new()).ok();
        let pair = seed
            .and_then(|seed| NodeKeyPair::from_seed(seed.expose()))
            .context("cannot get random bytes from the kernel")?;
        let opened = std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(file);
        let written = opened.and_then(|mut key_file| key_file.write_all(&pair.seed).and_then(|()| key_file.sync_all()));
        written.with_context(|| format!("write {}", file.display()))?;
        Ok(pair)
    }

    /// The private key in WireGuard's format.
    pub fn private(&self) -> Key {
        let hash = Sha512::digest(self.seed);
        std::array::from_fn(|index| hash[index])
    }

    /// The signed public key that the node publishes.
    pub fn claim(&self, node: &str) -> String {
        let signature = self.signer.sign(&message_to_sign(node));
        BASE64_STANDARD.encode([self.signer.public_key().as_ref(), signature.as_ref()].concat())
    }
}

/// The WireGuard public key, if the claim is valid for this node.
pub fn verified(claim: &str, node: &str) -> Option<Key> {
    let bytes = BASE64_STANDARD.decode(claim).ok()?;
    let (public, signature) = bytes.split_first_chunk::<32>()?;
    UnparsedPublicKey::new(&ED25519, public).verify(&message_to_sign(node), signature).ok()?;
    let point = CompressedEdwardsY(*public).decompress().filter(|point| !point.is_small_order())?;
    Some(point.to_montgomery().to_bytes())
}

fn message_to_sign(node: &str) -> Vec<u8> {
    format!("the WireGuard key of the Skiff node {node}").into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use boringtun::x25519::{PublicKey, StaticSecret};

    #[test]
    fn claim_is_valid_only_for_its_node() {
        let pair = NodeKeyPair::from_seed([7; 32]).unwrap();
        let claim = pair.claim("a");
        let public = PublicKey::from(&StaticSecret::from(pair.private()));

        assert_eq!(verified(&claim, "a"), Some(public.to_bytes()));
        assert_eq!(verified(&claim, "thief"), None);

        for invalid in ["", "?", &claim[..44], &"A".repeat(128)] {
            assert_eq!(verified(invalid, "a"), None);
        }
    }
}
