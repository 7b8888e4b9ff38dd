//! SHA-256 content digests (`sha256:` and 64 hexadecimal digits), and streaming verification.

use crate::error::{Error, Result};
use serde::{Deserialize, Serialize};
// It is about twice as fast as `sha2` on processors without SHA instructions.
use ring::digest::{Context, SHA256};
use std::io::{self, Read, Write};

/// A SHA-256 digest in OCI notation.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Digest(String);

impl Digest {
    /// Parses a digest. Other algorithms are rejected, because they cannot be verified here.
    pub fn parse(text: &str) -> Result<Digest> {
        let hex = text.strip_prefix("sha256:").unwrap_or_default();
        if hex.len() == 64 && hex.bytes().all(|byte| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte)) {
            return Ok(Digest(text.to_owned()));
        }
        Err(Error::Invalid {
            what: "digest",
            value: text.into(),
            reason: "it must be sha256: and 64 lower-case hexadecimal digits".into(),
        })
    }

    /// The digest of these bytes.
    pub fn of(bytes: &[u8]) -> Digest {
        let mut hasher = Context::new(&SHA256);
        hasher.update(bytes);
        Digest::finish(hasher)
    }

    fn finish(hasher: Context) -> Digest {
        let hex: String = hex::encode(hasher.finish());
        Digest(format!("sha256:{hex}"))
    }

    /// Fails unless this digest, computed from `subject`, equals `expected`.
    pub fn verify(&self, expected: &Digest, subject: &str) -> Result<()> {
        if self == expected {
            return Ok(());
        }
        Err(Error::Digest { what: subject.into(), expected: expected.to_string(), actual: self.to_string() })
    }

    /// With its algorithm.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The digits alone.
    pub fn hex(&self) -> &str {
        &self.0["sha256:".len()..]
    }
}

impl std::fmt::Display for Digest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

/// Computes the digest and length of the data read or written through it.
pub struct Hashing<T> {
    inner: T,
    hasher: Context,
    pub bytes: u64,
}

impl<T> Hashing<T> {
    pub fn new(inner: T) -> Hashing<T> {
        Hashing { inner, hasher: Context::new(&SHA256), bytes: 0 }
    }

    pub fn finish(self) -> (T, Digest, u64) {
        (self.inner, Digest::finish(self.hasher), self.bytes)
    }
}

impl<T: Read> Read for Hashing<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.hasher.update(&buffer[..count]);
        self.bytes += count as u64;
        Ok(count)
    }
}

impl<T: Write> Write for Hashing<T> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(buffer)?;
        self.hasher.update(&buffer[..count]);
        self.bytes += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computes_and_parses_sha256_digests() {
        let empty = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        assert_eq!(Digest::of(b"").as_str(), empty);
        let check = |text: &str, expected: bool| assert_eq!(Digest::parse(text).is_ok(), expected, "{text}");
        check(empty, true);
        check("sha256:00", false);
        check("sha512:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855", false);
        check(&empty.to_uppercase(), false);

        let mut hashing = Hashing::new(&b"abc"[..]);
        io::copy(&mut hashing, &mut io::sink()).unwrap();
        assert_eq!(hashing.finish().1, Digest::of(b"abc"));
    }
}
