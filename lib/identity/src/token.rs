//! Join tokens: a CA hash, which makes joining safe on an untrusted network, and an expiring secret.
//!
//! The format is `K<64 hex digits of the CA hash>.<agent|server>.<id>.<secret>`. The ID and secret follow Kubernetes
//! bootstrap tokens (6 and 16 characters of `a-z0-9`), and the cluster stores them as such.

use crate::Error;
use rand::RngExt as _;
use sha2::{Digest as _, Sha256};
use std::fmt;
use std::str::FromStr;

/// The role that a token grants. A server receives the CA key, and an agent never does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Agent,
    Server,
}

impl Role {
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Agent => "agent",
            Role::Server => "server",
        }
    }
}

#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    /// Hex SHA-256 of the CA certificate.
    pub ca_hash: String,
    pub role: Role,
    pub id: String,
    pub secret: String,
}

impl Token {
    pub fn generate(ca_hash: String, role: Role) -> Token {
        Token { ca_hash, role, id: random_text(6), secret: random_text(16) }
    }

    /// Whether `secret` matches. Compares digests, so that timing reveals nothing about the secret.
    pub fn has_secret(&self, secret: &str) -> bool {
        Sha256::digest(self.secret.as_bytes()) == Sha256::digest(secret.as_bytes())
    }
}

/// `length` characters of `a-z0-9`.
pub fn random_text(length: usize) -> String {
    const LETTERS: &[u8; 36] = b"abcdefghijklmnopqrstuvwxyz0123456789";
    let mut rng = rand::rng();
    (0..length).map(|_| LETTERS[rng.random_range(0..LETTERS.len())] as char).collect()
}

impl fmt::Debug for Token {
    /// Omits the secret, because values that contain a token may be logged.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({}, {}, ...)", self.role.as_str(), self.id)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "K{}.{}.{}.{}", self.ca_hash, self.role.as_str(), self.id, self.secret)
    }
}

impl FromStr for Token {
    type Err = Error;
    fn from_str(text: &str) -> Result<Token, Error> {
        let invalid = |reason: &str| Error::BadToken(reason.to_owned());
        let rest = text.trim().strip_prefix('K').ok_or_else(|| invalid("it does not start with K"))?;
        let parts: Vec<_> = rest.split('.').collect();
        let [ca_hash, role, id, secret] = parts[..] else {
            return Err(invalid("it does not have four parts joined by dots"));
        };

        let role = match role {
            "agent" => Role::Agent,
            "server" => Role::Server,
            _ => return Err(invalid("its second part is neither `agent` nor `server`")),
        };

        let is_alphanumeric = |part: &str| part.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
        if ca_hash.len() != 64 || !ca_hash.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(invalid("its CA hash is not 64 hexadecimal digits"));
        }
        if id.len() != 6 || secret.len() != 16 || !is_alphanumeric(id) || !is_alphanumeric(secret) {
            return Err(invalid("its ID or secret is malformed"));
        }
        Ok(Token { ca_hash: ca_hash.to_ascii_lowercase(), role, id: id.into(), secret: secret.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_round_trips_and_reports_malformed_parts() {
        let token = Token::generate("ab".repeat(32), Role::Server);
        assert_eq!(token.to_string().parse::<Token>().unwrap(), token);

        let check = |text: &str, expected: &str| {
            let error = text.parse::<Token>().unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        };

        assert!(!format!("{token:?}").contains(&token.secret), "{token:?}");
        check("", "start with K");
        check("Kabc.agent", "four parts");
        check(&token.to_string().replace("server", "boss"), "neither");
        check(&token.to_string()[..60], "four parts");
        check(&format!("K{}.agent.abcdef.short", "0".repeat(64)), "ID or secret");
    }
}
