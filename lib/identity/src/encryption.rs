//! Encryption at rest ("sealing"): keys, key ring and the encrypted value format.
//!
//! Values are encrypted with AES-256-GCM and a random nonce. The store key is the associated data, so a value that is
//! moved to another key fails to decrypt. NIST SP 800-38D (section 8.3) allows 2^32 values per key with random nonces.
//!
//! The format is [`MARK`], a version byte, the key ID (8 bytes), the nonce (12 bytes), and the ciphertext with its tag
//! (16 bytes). The marker starts with a zero byte, which JSON never does.

use crate::Error;
use jiff::Timestamp;
use parking_lot::RwLock;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// The prefix of an encrypted value.
const MARK: &[u8] = b"\0skiff-sealed";
const VERSION: u8 = 1;
const ID_BYTES: usize = 8;
const KEY_BYTES: usize = 32;
const HEADER_BYTES: usize = MARK.len() + 1 + ID_BYTES + NONCE_LEN;

/// A random key identifier that reveals nothing about the key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct KeyId([u8; ID_BYTES]);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<KeyId> for String {
    fn from(id: KeyId) -> String {
        id.to_string()
    }
}

impl TryFrom<String> for KeyId {
    type Error = Error;
    fn try_from(text: String) -> Result<KeyId, Error> {
        text.parse()
    }
}

impl FromStr for KeyId {
    type Err = Error;
    fn from_str(text: &str) -> Result<KeyId, Error> {
        let bytes = hex::decode(text).ok().and_then(|bytes| bytes.try_into().ok());
        bytes
            .map(KeyId)
            .ok_or_else(|| Error::EncryptionKeys(format!("{text:?} is not a key ID (16 hexadecimal digits)")))
    }
}

/// An encryption key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptionKey {
    pub id: KeyId,
    /// 64 hexadecimal digits.
    #[serde(with = "digits")]
    key: [u8; KEY_BYTES],
    pub made: Timestamp,
}

impl fmt::Debug for EncryptionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EncryptionKey({})", self.id)
    }
}

impl EncryptionKey {
    /// Generates a random key.
    ///
    /// # Errors
    /// Fails if the system random number generator fails.
    pub fn generate() -> Result<EncryptionKey, Error> {
        let mut id = [0; ID_BYTES];
        let mut key = [0; KEY_BYTES];
        random(&mut id)?;
        random(&mut key)?;
        Ok(EncryptionKey { id: KeyId(id), key, made: Timestamp::now() })
    }

    fn cipher(&self) -> Result<LessSafeKey, Error> {
        let unbound = UnboundKey::new(&AES_256_GCM, &self.key);
        Ok(LessSafeKey::new(unbound.map_err(|_| Error::EncryptionKeys("invalid key length".into()))?))
    }
}

fn random(buffer: &mut [u8]) -> Result<(), Error> {
    SystemRandom::new()
        .fill(buffer)
        .map_err(|_| Error::EncryptionKeys("the system random number generator failed".into()))
}

/// A server's encryption keys, as stored in `sealing.keys`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptionKeys {
    /// The key for new writes. `None` disables encryption.
    pub current: Option<KeyId>,
    /// All keys on this server, including the current one.
    keys: Vec<EncryptionKey>,
}

impl EncryptionKeys {
    /// Generates the keys of a new cluster: a single current key.
    ///
    /// # Errors
    /// Fails if the system random number generator fails.
    pub fn generate() -> Result<EncryptionKeys, Error> {
        let key = EncryptionKey::generate()?;
        Ok(EncryptionKeys { current: Some(key.id), keys: vec![key] })
    }

    /// Parses the key file.
    ///
    /// # Errors
    /// Fails if the text is malformed or the current key is missing from it.
    pub fn parse(text: &str) -> Result<EncryptionKeys, Error> {
        // Omit the parser's message, which could quote key material.
        let keys: EncryptionKeys = skiff_json::from_str(text)
            .map_err(|error| Error::EncryptionKeys(format!("the key file is malformed at line {}", error.line())))?;
        match keys.current {
            Some(id) if !keys.contains(id) => {
                Err(Error::EncryptionKeys(format!("the current key {id} is missing from the key list")))
            }
            _ => Ok(keys),
        }
    }

    /// Serializes the key file. Protect it like the CA key.
    pub fn text(&self) -> String {
        let mut text = skiff_json::to_string_pretty(self).unwrap_or_default();
        text.push('\n');
        text
    }

    pub fn contains(&self, id: KeyId) -> bool {
        self.get(id).is_some()
    }

    pub fn get(&self, id: KeyId) -> Option<&EncryptionKey> {
        self.keys.iter().find(|key| key.id == id)
    }

    /// Key IDs in the order in which they were added.
    pub fn ids(&self) -> impl Iterator<Item = KeyId> {
        self.keys.iter().map(|key| key.id)
    }

    /// Adds a key without changing the current one.
    pub fn add(&mut self, key: EncryptionKey) {
        if !self.contains(key.id) {
            self.keys.push(key);
        }
    }

    /// Removes a key unless it is the current one. Values encrypted with it become unreadable.
    pub fn remove(&mut self, id: KeyId) {
        if self.current != Some(id) {
            self.keys.retain(|key| key.id != id);
        }
    }
}

/// The reason that a value could not be decrypted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecryptError {
    #[error(
        "it is encrypted with the key {0}, which this server does not have; copy that key into server/sealing.keys from another server or a backup, or discard the data (skiff secrets-encrypt drop {0})"
    )]
    UnknownKey(KeyId),
    #[error(
        "it is encrypted with the key {0}, but decryption failed: it was modified or moved from another store key (skiff secrets-encrypt drop {0} deletes it)"
    )]
    Damaged(KeyId),
    #[error("it is encrypted in a format from a newer version")]
    UnknownFormat,
}

/// The active keys and their ciphers. Clones share the same state.
#[derive(Clone, Default)]
pub struct Keyring {
    active: Arc<RwLock<Arc<Ciphers>>>,
}

#[derive(Default)]
struct Ciphers {
    keys: EncryptionKeys,
    ciphers: BTreeMap<KeyId, LessSafeKey>,
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.snapshot().keys, f)
    }
}

impl Keyring {
    /// Creates a key ring.
    ///
    /// # Errors
    /// Fails if a key is invalid.
    pub fn new(keys: EncryptionKeys) -> Result<Keyring, Error> {
        let ring = Keyring::default();
        ring.replace(keys)?;
        Ok(ring)
    }

    /// Replaces the keys.
    ///
    /// # Errors
    /// Fails if a key is invalid, in which case the old keys remain.
    pub fn replace(&self, keys: EncryptionKeys) -> Result<(), Error> {
        let ciphers = keys.keys.iter().map(|key| Ok((key.id, key.cipher()?))).collect::<Result<_, Error>>()?;
        *self.active.write() = Arc::new(Ciphers { keys, ciphers });
        Ok(())
    }

    fn snapshot(&self) -> Arc<Ciphers> {
        self.active.read().clone()
    }

    pub fn keys(&self) -> EncryptionKeys {
        self.snapshot().keys.clone()
    }

    /// Encrypts a value for a store key. Returns `None` if encryption is disabled.
    ///
    /// # Errors
    /// Fails if the system random number generator fails. The value must then not be written.
    pub fn seal(&self, store_key: &[u8], value: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let active = self.snapshot();
        let Some((id, cipher)) = active.keys.current.and_then(|id| active.ciphers.get_key_value(&id)) else {
            return Ok(None);
        };

        let mut nonce = [0; NONCE_LEN];
        random(&mut nonce)?;

        let mut sealed = Vec::with_capacity(HEADER_BYTES + value.len() + AES_256_GCM.tag_len());
        sealed.extend_from_slice(MARK);
        sealed.push(VERSION);
        sealed.extend_from_slice(&id.0);
        sealed.extend_from_slice(&nonce);
        sealed.extend_from_slice(value);

        let tag = cipher
            .seal_in_place_separate_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::from(store_key),
                sealed.get_mut(HEADER_BYTES..).unwrap_or_default(),
            )
            .map_err(|_| Error::EncryptionKeys("the value is too large to encrypt".into()))?;
        sealed.extend_from_slice(tag.as_ref());
        Ok(Some(sealed))
    }

    /// Decrypts a value stored under `store_key`. Returns `None` if it is not encrypted.
    ///
    /// # Errors
    /// See [`DecryptError`].
    pub fn open(&self, store_key: &[u8], value: &[u8]) -> Result<Option<Vec<u8>>, DecryptError> {
        let Some(rest) = value.strip_prefix(MARK) else { return Ok(None) };
        let Some((nonce, id)) = parse_header(rest) else { return Err(DecryptError::UnknownFormat) };
        let active = self.snapshot();
        let cipher = active.ciphers.get(&id).ok_or(DecryptError::UnknownKey(id))?;

        let mut plaintext = value.get(HEADER_BYTES..).unwrap_or_default().to_vec();
        let nonce = Nonce::assume_unique_for_key(nonce);
        let length = cipher
            .open_in_place(nonce, Aad::from(store_key), &mut plaintext)
            .map_err(|_| DecryptError::Damaged(id))?
            .len();
        plaintext.truncate(length);
        Ok(Some(plaintext))
    }
}

/// The ID of the key that encrypted a value. `None` for plaintext or an unknown format.
pub fn sealed_with(value: &[u8]) -> Option<KeyId> {
    parse_header(value.strip_prefix(MARK)?).map(|(_, id)| id)
}

fn parse_header(after_mark: &[u8]) -> Option<([u8; NONCE_LEN], KeyId)> {
    let (version, rest) = after_mark.split_first()?;
    let (id, rest) = rest.split_first_chunk::<ID_BYTES>()?;
    let (nonce, _) = rest.split_first_chunk::<NONCE_LEN>()?;
    (*version == VERSION).then_some((*nonce, KeyId(*id)))
}

/// Serializes a key as hexadecimal digits.
mod digits {
    use super::KEY_BYTES;
    use serde::{Deserialize as _, Deserializer, Serializer, de::Error as _};

    pub fn serialize<S: Serializer>(key: &[u8; KEY_BYTES], serializer: S) -> Result<S::Ok, S::Error> {
        let text: String = hex::encode(key);
        serializer.serialize_str(&text)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<[u8; KEY_BYTES], D::Error> {
        let text = String::deserialize(deserializer)?;
        let bytes = hex::decode(&text).ok().and_then(|bytes| bytes.try_into().ok());
        bytes.ok_or_else(|| D::Error::custom("not 64 hexadecimal digits"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORE_KEY: &[u8] = b"/registry/core/secrets/a/b";
    const PLAIN: &[u8] = br#"{"kind":"Secret"}"#;

    fn ring() -> Keyring {
        Keyring::new(EncryptionKeys::generate().unwrap()).unwrap()
    }

    #[test]
    fn value_decrypts_only_under_its_store_key() {
        let ring = ring();
        let ciphertext = ring.seal(STORE_KEY, PLAIN).unwrap().unwrap();
        let id = ring.keys().current.unwrap();

        assert_eq!(sealed_with(&ciphertext), Some(id));
        assert!(!ciphertext.windows(6).any(|w| w == b"Secret"));
        assert_eq!(ring.open(STORE_KEY, &ciphertext), Ok(Some(PLAIN.to_vec())));
        assert_ne!(ring.seal(STORE_KEY, PLAIN).unwrap().unwrap(), ciphertext, "each encryption uses a new nonce");
        assert_eq!(ring.open(b"/registry/core/secrets/a/c", &ciphertext), Err(DecryptError::Damaged(id)));

        for offset in HEADER_BYTES - NONCE_LEN..ciphertext.len() {
            let mut changed = ciphertext.clone();
            changed[offset] ^= 1;
            assert_eq!(ring.open(STORE_KEY, &changed), Err(DecryptError::Damaged(id)), "byte {offset}");
        }

        for length in MARK.len()..ciphertext.len() {
            assert!(ring.open(STORE_KEY, &ciphertext[..length]).is_err(), "truncated to {length} bytes");
        }

        assert_eq!(ring.open(STORE_KEY, PLAIN), Ok(None), "plaintext is passed through");
    }

    #[test]
    fn old_keys_decrypt_until_removed() {
        let ring = ring();
        let old = ring.keys().current.unwrap();
        let ciphertext = ring.seal(STORE_KEY, PLAIN).unwrap().unwrap();
        let mut keys = ring.keys();
        let new = EncryptionKey::generate().unwrap();
        keys.add(new.clone());
        ring.replace(keys.clone()).unwrap();

        assert_eq!(
            sealed_with(&ring.seal(STORE_KEY, PLAIN).unwrap().unwrap()),
            Some(old),
            "a newly added key is not yet active"
        );

        keys.current = Some(new.id);
        ring.replace(keys.clone()).unwrap();
        assert_eq!(sealed_with(&ring.seal(STORE_KEY, PLAIN).unwrap().unwrap()), Some(new.id));
        assert_eq!(ring.open(STORE_KEY, &ciphertext), Ok(Some(PLAIN.to_vec())));

        keys.remove(new.id);
        assert!(keys.contains(new.id), "the current key stays");

        keys.remove(old);
        ring.replace(keys).unwrap();
        assert_eq!(ring.open(STORE_KEY, &ciphertext), Err(DecryptError::UnknownKey(old)));
    }

    #[test]
    fn key_file_round_trips_without_leaking_keys() {
        let keys = EncryptionKeys::generate().unwrap();
        let text = keys.text();
        assert_eq!(EncryptionKeys::parse(&text).unwrap(), keys);

        let secret: String = hex::encode(keys.keys[0].key);
        assert!(text.contains(&secret));
        assert!(!format!("{keys:?} {:?}", Keyring::new(keys.clone()).unwrap()).contains(&secret));

        let broken = text.replace(&secret, &secret[1..]);
        let truncated = &text[..text.len() - 10];
        let unknown = text.replacen(&keys.current.unwrap().to_string(), "0011223344556677", 1);

        for invalid in ["", "{}x", &broken, truncated, &unknown] {
            let error = EncryptionKeys::parse(invalid).unwrap_err().to_string();
            assert!(!error.contains(&secret[1..]), "{error}");
        }
    }

    #[test]
    fn no_current_key_disables_encryption() {
        assert_eq!(Keyring::default().seal(STORE_KEY, PLAIN).unwrap(), None);
    }
}
