//! Service account tokens: JSON Web Tokens signed with ES256 (RFC 7515, RFC 7518 section 3.4).
//!
//! The key id is the hash of the public key (RFC 7638), so that several servers with the same key agree on it.

use arc_swap::ArcSwap;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as B64;
use p256::ecdsa::signature::{Signer as _, Verifier as _};
use p256::ecdsa::{Signature, SigningKey, VerifyingKey};
use sha2::{Digest, Sha256};
use skiff_json::{Value, json};

/// Why a token is rejected.
#[derive(Debug, thiserror::Error, PartialEq)]
pub enum TokenError {
    #[error("the token is not a signed JSON Web Token")]
    Malformed,
    #[error("the token has an invalid signature or was signed by an unknown key")]
    Signature,
    #[error("the token's {0} is not what this server expects")]
    Claim(&'static str),
    #[error("the service account token is past its expiry time")]
    Expired,
}

/// Signs and checks the tokens of one issuer.
pub struct TokenSigner {
    issuer: String,
    /// The valid keys; never empty. The first one signs.
    keys: ArcSwap<Vec<Key>>,
}

struct Key {
    private: SigningKey,
    id: String,
}

impl Key {
    fn new(private: SigningKey) -> Key {
        let (x, y) = coordinates(private.verifying_key());
        let canonical = format!(r#"{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}"#);
        Key { private, id: B64.encode(Sha256::digest(canonical.as_bytes())) }
    }

    fn from_pem(pem: &str) -> anyhow::Result<Key> {
        use p256::pkcs8::DecodePrivateKey;
        SigningKey::from_pkcs8_pem(pem).map(Key::new).map_err(|error| {
            anyhow::anyhow!("reading the service account key: {error}; it must be a P-256 key in PKCS#8 PEM")
        })
    }

    fn all_from_pem(pems: &[String]) -> anyhow::Result<Vec<Key>> {
        anyhow::ensure!(!pems.is_empty(), "there is no service account key");
        pems.iter().map(|pem| Key::from_pem(pem)).collect()
    }
}

impl std::fmt::Debug for TokenSigner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "TokenSigner({} {})", self.issuer, self.keys.load()[0].id)
    }
}

impl TokenSigner {
    /// `pem` is a PKCS#8 P-256 private key.
    pub fn from_pem(issuer: &str, pem: &str) -> anyhow::Result<Self> {
        Ok(Self::new(issuer, vec![Key::from_pem(pem)?]))
    }

    /// A signer that accepts the tokens of all these PKCS#8 P-256 private keys, and signs with the first.
    pub fn from_keys(issuer: &str, pems: &[String]) -> anyhow::Result<Self> {
        Ok(Self::new(issuer, Key::all_from_pem(pems)?))
    }

    /// A signer with an ephemeral key, for tests.
    pub fn generate(issuer: &str) -> Self {
        loop {
            if let Ok(key) = SigningKey::from_slice(&rand::random::<[u8; 32]>()) {
                return Self::new(issuer, vec![Key::new(key)]);
            }
        }
    }

    fn new(issuer: &str, keys: Vec<Key>) -> Self {
        TokenSigner { issuer: issuer.to_string(), keys: ArcSwap::from_pointee(keys) }
    }

    /// Replaces the keys, given as for [`TokenSigner::from_keys`].
    pub fn replace_keys(&self, pems: &[String]) -> anyhow::Result<()> {
        self.keys.store(Key::all_from_pem(pems)?.into());
        Ok(())
    }

    /// The `kid` of the tokens that a private key signs.
    pub fn key_id(pem: &str) -> anyhow::Result<String> {
        Ok(Key::from_pem(pem)?.id)
    }

    pub fn issuer(&self) -> &str {
        &self.issuer
    }

    pub fn sign(&self, claims: &Value) -> String {
        let keys = self.keys.load();
        let header = json!({"alg": "ES256", "kid": keys[0].id});
        let signing_input = format!("{}.{}", B64.encode(header.to_string()), B64.encode(claims.to_string()));
        let signature: Signature = keys[0].private.sign(signing_input.as_bytes());
        format!("{signing_input}.{}", B64.encode(signature.to_bytes()))
    }

    /// Whether the token's unverified `iss` claim names this issuer. Other tokens belong to other authenticators.
    pub fn is_own_issuer(&self, token: &str) -> bool {
        let claims = token.split('.').nth(1).and_then(|payload| B64.decode(payload).ok());
        let claims: Option<Value> = claims.and_then(|json| skiff_json::from_slice(&json).ok());
        claims.is_some_and(|claims| claims.get("iss").and_then(Value::as_str) == Some(&self.issuer))
    }

    /// The claims of a valid token. `now` in seconds since 1970.
    pub fn verify(&self, token: &str, now: i64) -> Result<Value, TokenError> {
        let (signing_input, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
        let (header, payload) = signing_input.split_once('.').ok_or(TokenError::Malformed)?;
        let decode = |part: &str| {
            let bytes = B64.decode(part).map_err(|_| TokenError::Malformed)?;
            skiff_json::from_slice::<Value>(&bytes).map_err(|_| TokenError::Malformed)
        };
        let header = decode(header)?;
        let claims = decode(payload)?;

        if header.get("alg").and_then(Value::as_str) != Some("ES256") {
            return Err(TokenError::Claim("algorithm"));
        }
        let signature = B64.decode(signature).map_err(|_| TokenError::Malformed)?;
        let signature = Signature::from_slice(&signature).map_err(|_| TokenError::Signature)?;
        let keys = self.keys.load();
        let key = keys.iter().find(|key| header["kid"] == key.id.as_str()).unwrap_or(&keys[0]);
        key.private.verifying_key().verify(signing_input.as_bytes(), &signature).map_err(|_| TokenError::Signature)?;

        if claims.get("iss").and_then(Value::as_str) != Some(&self.issuer) {
            return Err(TokenError::Claim("issuer"));
        }
        let timestamp_claim = |key: &str| claims.get(key).and_then(Value::as_i64);
        if timestamp_claim("exp").is_none_or(|exp| now >= exp) {
            return Err(TokenError::Expired);
        }
        let is_malformed = claims.get("nbf").is_some_and(|nbf| nbf.as_i64().is_none());
        if is_malformed || timestamp_claim("nbf").is_some_and(|nbf| now.saturating_add(10) < nbf) {
            return Err(TokenError::Claim("time of first use"));
        }

        Ok(claims)
    }

    /// The public keys as a JSON Web Key Set.
    pub fn key_set(&self) -> Value {
        let public_jwk = |key: &Key| {
            let (x, y) = coordinates(key.private.verifying_key());
            json!({"use": "sig", "kty": "EC", "kid": key.id, "crv": "P-256", "alg": "ES256", "x": x, "y": y})
        };
        json!({"keys": self.keys.load().iter().map(public_jwk).collect::<Vec<_>>()})
    }
}

fn coordinates(key: &VerifyingKey) -> (String, String) {
    let point = key.to_sec1_point(false);
    let bytes = point.as_bytes();
    (B64.encode(&bytes[1..33]), B64.encode(&bytes[33..65]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_tampered_or_expired_token() {
        let signer = TokenSigner::generate("https://kubernetes.default.svc");
        let token = signer.sign(&json!({"iss": "https://kubernetes.default.svc", "exp": 100, "sub": "x"}));
        assert_eq!(signer.verify(&token, 50).unwrap()["sub"], "x");
        assert_eq!(signer.verify(&token, 100), Err(TokenError::Expired));

        let other_signer = TokenSigner::generate("https://kubernetes.default.svc");
        assert_eq!(other_signer.verify(&token, 50), Err(TokenError::Signature));

        let mut tampered = token.clone();
        tampered.replace_range(10..11, if &token[10..11] == "A" { "B" } else { "A" });
        assert!(signer.verify(&tampered, 50).is_err());
        assert_eq!(signer.verify("abc", 50), Err(TokenError::Malformed));

        for exp in [json!(null), json!("2100"), json!(1e300), json!(u64::MAX), json!(-1)] {
            let bad_expiry = signer.sign(&json!({"iss": "https://kubernetes.default.svc", "exp": exp, "sub": "x"}));
            assert_eq!(signer.verify(&bad_expiry, 50), Err(TokenError::Expired), "{exp}");
        }

        assert!(signer.is_own_issuer(&token));
    }
}
