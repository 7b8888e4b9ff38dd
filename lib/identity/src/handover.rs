//! Transfers an encryption-at-rest key between servers through the store, without leaving it there in a form that can
//! be decrypted later.
//!
//! A server that lacks a key publishes an ephemeral public key ([`KeyRequest`]). A server that has it responds with its
//! own ephemeral public key and the encryption key, encrypted under their shared secret (X25519, RFC 7748; HKDF-SHA256,
//! RFC 5869). Both private keys are then discarded, so a copy of the store reveals nothing, even together with later
//! keys. Only servers can write these records.

use crate::Error;
use crate::encryption::{EncryptionKey, KeyId};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::SystemRandom;
use serde::{Deserialize, Serialize};

const PURPOSE: &[u8] = b"skiff: a sealing key is handed over";

fn transfer_error(reason: &str) -> Error {
    Error::EncryptionKeys(format!("key transfer failed: {reason}"))
}

/// The private half of a key request, valid for one response.
pub struct KeyRequest {
    private: EphemeralPrivateKey,
    public: Vec<u8>,
}

/// A response: the key `id`, encrypted for the requester's public key `to`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyResponse {
    pub id: KeyId,
    pub to: Vec<u8>,
    from: Vec<u8>,
    sealed: Vec<u8>,
}

fn generate_key_pair() -> Result<(EphemeralPrivateKey, Vec<u8>), Error> {
    let private = EphemeralPrivateKey::generate(&X25519, &SystemRandom::new())
        .map_err(|_| transfer_error("the random number generator failed"))?;
    let public =
        private.compute_public_key().map_err(|_| transfer_error("cannot compute the public key"))?.as_ref().to_vec();
    Ok((private, public))
}

/// The single-use cipher that both sides derive.
fn cipher(
    private: EphemeralPrivateKey,
    peer_key: &[u8],
    requester_key: &[u8],
    responder_key: &[u8],
) -> Result<LessSafeKey, Error> {
    let peer_key = UnparsedPublicKey::new(&X25519, peer_key);
    let agreed = agree_ephemeral(private, &peer_key, |shared| {
        let secret = Salt::new(HKDF_SHA256, PURPOSE).extract(shared);
        let info = [requester_key, responder_key];
        let key = secret.expand(&info, &AES_256_GCM).map(UnboundKey::from);
        key.map(LessSafeKey::new)
    });
    agreed.ok().and_then(Result::ok).ok_or_else(|| transfer_error("the peer's public key is invalid"))
}

/// A fixed nonce is safe, because each cipher encrypts only one value.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

impl KeyRequest {
    /// # Errors
    /// The system's random number generator failed.
    pub fn new() -> Result<KeyRequest, Error> {
        generate_key_pair().map(|(private, public)| KeyRequest { private, public })
    }

    /// The public key to publish.
    pub fn public(&self) -> &[u8] {
        &self.public
    }

    /// Decrypts the key in a response.
    ///
    /// # Errors
    /// The response is for another requester or was modified.
    pub fn decrypt(self, response: &KeyResponse) -> Result<EncryptionKey, Error> {
        let cipher = cipher(self.private, &response.from, &self.public, &response.from)?;
        let mut sealed = response.sealed.clone();
        let opened = cipher.open_in_place(nonce(), Aad::from(PURPOSE), &mut sealed);
        let text =
            opened.map_err(|_| transfer_error("cannot decrypt the response: it is for another server, or corrupt"))?;

        let key: EncryptionKey =
            skiff_json::from_slice(text).map_err(|_| transfer_error("the response contains no key"))?;
        if key.id == response.id {
            Ok(key)
        } else {
            Err(transfer_error("the response contains a different key than it names"))
        }
    }
}

/// Encrypts `key` for the holder of the public key `to`.
///
/// # Errors
/// `to` is not a valid public key.
pub fn respond(key: &EncryptionKey, to: &[u8]) -> Result<KeyResponse, Error> {
    let (private, from) = generate_key_pair()?;
    let cipher = cipher(private, to, to, &from)?;
    let mut sealed = skiff_json::to_vec(key).map_err(|_| transfer_error("cannot serialize the key"))?;
    let encrypted = cipher.seal_in_place_append_tag(nonce(), Aad::from(PURPOSE), &mut sealed);
    encrypted.map_err(|_| transfer_error("cannot encrypt the key"))?;
    Ok(KeyResponse { id: key.id, to: to.to_vec(), from, sealed })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_requester_can_decrypt() {
        let key = EncryptionKey::generate().unwrap();
        let request = KeyRequest::new().unwrap();
        let response = respond(&key, request.public()).unwrap();
        let text = skiff_json::to_string(&response).unwrap();
        let plaintext = skiff_json::to_string(&key).unwrap();

        assert!(!text.contains(&plaintext));
        assert!(KeyRequest::new().unwrap().decrypt(&response).is_err(), "another key must not decrypt it");

        let mut renamed = response.clone();
        renamed.id = EncryptionKey::generate().unwrap().id;
        let other_request = KeyRequest::new().unwrap();
        assert!(other_request.decrypt(&renamed).is_err());
        assert_eq!(request.decrypt(&skiff_json::from_str(&text).unwrap()).unwrap(), key);
        assert!(respond(&key, b"short").is_err());

        // A low-order point: every party would compute an all-zero secret.
        assert!(respond(&key, &[0; 32]).is_err());
    }
}
