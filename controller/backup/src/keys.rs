//! Encrypts and decrypts backups with age keys. The `age` program reads the same keys and files.

#![allow(deprecated, reason = "X25519 keys are the only kind that the age programs of current distributions read")]

use age::secrecy::ExposeSecret as _;
use anyhow::{Context as _, anyhow, ensure};
use std::io::{Cursor, Read, Write};
use std::sync::Arc;

const MAGIC: &[u8] = b"age-encryption.org/";

/// A public key, `age1...`.
#[derive(Clone)]
pub struct Recipient(Arc<dyn age::Recipient + Send + Sync>, String);

impl Recipient {
    pub fn as_str(&self) -> &str {
        &self.1
    }
}

impl std::str::FromStr for Recipient {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        let classic = text.parse::<age::x25519::Recipient>().map(|key| Recipient(Arc::new(key), text.into()));
        let key =
            classic.or_else(|_| text.parse::<age::pq::Recipient>().map(|key| Recipient(Arc::new(key), text.into())));
        key.map_err(|_| "expected an age public key, which starts with age1; `skiff backup keygen FILE` prints one")
    }
}

impl std::fmt::Debug for Recipient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Recipient(..)")
    }
}

/// The private keys of an identity file.
#[derive(Default)]
pub struct Identities(Vec<Box<dyn age::Identity + Send + Sync>>);

impl Identities {
    pub fn parse(text: &str) -> anyhow::Result<Identities> {
        const EXPECTED: &str = "expected a private key, AGE-SECRET-KEY-..., as `skiff backup keygen` writes it";
        let lines: Vec<_> = text.trim_start_matches('\u{feff}').lines().map(str::trim).collect();
        let file = age::IdentityFile::from_buffer(lines.join("\n").as_bytes()).ok();
        let keys = file.and_then(|file| file.into_identities().ok()).filter(|keys| !keys.is_empty());
        keys.map(Identities).context(EXPECTED)
    }
}

/// Returns the text of a new identity file, and its public key.
pub fn generate_identity() -> (String, String) {
    let key = age::x25519::Identity::generate();
    let public = key.to_public().to_string();
    (format!("# public key: {public}\n{}\n", key.to_string().expose_secret()), public)
}

/// Runs `write` with a writer that encrypts to `recipients`, or that passes its input on if there are none.
pub fn encrypt<T>(
    mut output: impl Write,
    recipients: &[Recipient],
    write: impl FnOnce(&mut dyn Write) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    if recipients.is_empty() {
        return write(&mut output);
    }
    let encryptor = age::Encryptor::with_recipients(recipients.iter().map(|key| &*key.0 as &dyn age::Recipient))?;
    let mut output = encryptor.wrap_output(output)?;
    let result = write(&mut output)?;
    output.finish()?;
    Ok(result)
}

/// Decrypts the input if it is encrypted.
pub(crate) fn decrypt<'r>(mut input: impl Read + 'r, identities: &Identities) -> anyhow::Result<Box<dyn Read + 'r>> {
    let mut header = Vec::new();
    input.by_ref().take(MAGIC.len() as u64).read_to_end(&mut header)?;
    let is_encrypted = header == MAGIC;
    let input = Cursor::new(header).chain(input);
    if !is_encrypted {
        return Ok(Box::new(input));
    }

    ensure!(!identities.0.is_empty(), "the backup is encrypted; pass the file of its private key with --identity");
    let keys = identities.0.iter().map(|key| &**key as &dyn age::Identity);
    match age::Decryptor::new(input).and_then(|decryptor| decryptor.decrypt(keys)) {
        Ok(plaintext) => Ok(Box::new(plaintext)),
        Err(age::DecryptError::NoMatchingKeys) => Err(anyhow!(
            "the backup is encrypted to another key; pass the private key of its recipient with --identity"
        )),
        Err(error) => {
            Err(anyhow!("the backup is truncated or corrupt ({error}); copy it again, or use another backup"))
        }
    }
}
