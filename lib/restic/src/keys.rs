//! The password of a repository, and the keys that follow from it.

use aes256ctr_poly1305aes::Aes256CtrPoly1305Aes;
use aes256ctr_poly1305aes::aead::Aead as _;
use parking_lot::Mutex;
use ring::hmac;
use rustic_core::repofile::{KeyFile, MasterKey};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// A password has 256 random bits, so it needs no stretching. The library's default cost takes 128 MiB.
const SCRYPT_LOG_N: u8 = 7;
const SCRYPT_R: u32 = 8;

static CREATING: Mutex<()> = Mutex::new(());

#[derive(Clone, Serialize, Deserialize)]
pub struct Password(pub String);

impl Password {
    /// Derives a password from a machine's random secret. It reveals nothing about that of another `scope`.
    ///
    /// The secret's file is created on first use. If it is lost, the passwords change, and with them the repositories.
    pub fn derive(secret_file: &Path, scope: &str) -> io::Result<Password> {
        let mut file = File::options().read(true).append(true).create(true).mode(0o600).open(secret_file)?;
        let _turn = CREATING.lock();
        let mut secret = io::read_to_string(&file)?;

        if secret.bytes().filter(u8::is_ascii_hexdigit).count() < 64 {
            secret = hex::encode(rand::random::<[u8; 32]>());
            file.set_len(0)?;
            file.write_all(secret.as_bytes())?;
            file.sync_all()?;
        }
        Ok(Password(hex::encode(&derive(&secret, scope).as_ref()[..32])))
    }

    /// A short, public name of the password.
    pub fn fingerprint(&self) -> String {
        hex::encode(&derive(&self.0, "fingerprint").as_ref()[..6])
    }

    /// It is derived, so that creating a repository again never makes its earlier files unreadable.
    pub(crate) fn master_key(&self) -> MasterKey {
        let bytes = derive(&self.0, "master key");
        let mut key = MasterKey::new();
        key.encrypt = bytes.as_ref()[..32].to_vec();
        key.mac.k = bytes.as_ref()[32..48].to_vec();
        key.mac.r = bytes.as_ref()[48..].to_vec();
        key
    }

    /// The file from which `restic` gets the master key with this password.
    pub(crate) fn key_file(&self) -> io::Result<Vec<u8>> {
        let salt: [u8; 64] = rand::random();
        let params = scrypt::Params::new(SCRYPT_LOG_N, SCRYPT_R, 1).map_err(io::Error::other)?;
        let mut key = aes256ctr_poly1305aes::Key::default();
        scrypt::scrypt(self.0.as_bytes(), &salt, &params, &mut key).map_err(io::Error::other)?;

        let nonce: [u8; 16] = rand::random();
        let plaintext = serde_json::to_vec(&self.master_key())?;
        let encrypted =
            Aes256CtrPoly1305Aes::new(&key).encrypt(&nonce.into(), &plaintext[..]).map_err(io::Error::other)?;

        Ok(serde_json::to_vec(&KeyFile {
            hostname: None,
            username: None,
            created: None,
            kdf: "scrypt".into(),
            n: 1 << SCRYPT_LOG_N,
            r: SCRYPT_R,
            p: 1,
            data: [&nonce[..], &encrypted].concat(),
            salt: salt.into(),
        })?)
    }
}

fn derive(secret: &str, purpose: &str) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA512, secret.as_bytes()), purpose.as_bytes())
}
