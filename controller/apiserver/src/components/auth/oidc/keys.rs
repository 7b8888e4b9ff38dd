//! JWT signature verification against an issuer's key set. Only the algorithms listed here are accepted; `none` and the
//! symmetric ones are not.
//!
//! Source: RFC 7515 (JWS), 7517 (JWK), 7518 (JWA).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as B64;
use ring::signature::{self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey};
use skiff_json::Value;
use skiff_types::meta;

/// A parsed but unverified token.
#[derive(Debug)]
pub struct Token<'t> {
    /// The signed header and payload.
    signed: &'t str,
    signature: Vec<u8>,
    algorithm: String,
    key_id: String,
    pub claims: Value,
}

impl<'t> Token<'t> {
    /// Returns `None` unless the text is a three-part JWT.
    pub fn read(text: &'t str) -> Option<Token<'t>> {
        let (signed, signature) = text.rsplit_once('.')?;
        let (header, payload) = signed.split_once('.')?;

        let decode_json = |part: &str| skiff_json::from_slice::<Value>(&B64.decode(part).ok()?).ok();
        let header = decode_json(header)?;
        let claims = decode_json(payload)?;

        // No critical header extensions are supported (RFC 7515, 4.1.11).
        if header.get("crit").is_some() {
            return None;
        }

        let text = |key: &str| meta::str_at(&header, &[key]).to_owned();
        Some(Token {
            signed,
            signature: B64.decode(signature).ok()?,
            algorithm: text("alg"),
            key_id: text("kid"),
            claims,
        })
    }

    pub fn issuer(&self) -> &str {
        meta::str_at(&self.claims, &["iss"])
    }
}

#[derive(Debug)]
enum Material {
    Rsa { n: Vec<u8>, e: Vec<u8> },
    P256(Vec<u8>),
    P384(Vec<u8>),
}

#[derive(Debug)]
struct Key {
    id: String,
    /// If empty, any algorithm that fits the key type.
    algorithm: String,
    material: Material,
}

/// The keys of an issuer.
#[derive(Debug, Default)]
pub struct KeySet(Vec<Key>);

/// The result of verifying a token against a key set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Signed,
    /// The signature does not match the key, or the algorithm is unsupported.
    Forged,
    /// The key that it names is not in the set: a newer set may have it.
    UnknownKey,
}

fn rsa(algorithm: &str) -> Option<&'static RsaParameters> {
    Some(match algorithm {
        "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
        "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
        "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
        "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
        "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
        "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
        _ => return None,
    })
}

impl Key {
    /// Returns `None` for encryption keys and unsupported key types.
    fn read(key: &Value) -> Option<Key> {
        let text = |name: &str| meta::str_at(key, &[name]);
        let bytes = |name: &str| B64.decode(text(name)).ok().filter(|bytes| !bytes.is_empty());
        if text("use") == "enc" {
            return None;
        }

        let point = || Some([vec![4], bytes("x")?, bytes("y")?].concat());
        let material = match (text("kty"), text("crv")) {
            ("RSA", _) => Material::Rsa { n: bytes("n")?, e: bytes("e")? },
            ("EC", "P-256") => Material::P256(point()?),
            ("EC", "P-384") => Material::P384(point()?),
            _ => return None,
        };

        Some(Key { id: text("kid").into(), algorithm: text("alg").into(), material })
    }

    /// Whether the key has signed the token by its algorithm.
    fn has_signed(&self, token: &Token<'_>) -> bool {
        if !self.algorithm.is_empty() && self.algorithm != token.algorithm {
            return false;
        }

        let signed = token.signed.as_bytes();
        let signature = token.signature.as_slice();
        match (&self.material, token.algorithm.as_str()) {
            (Material::Rsa { n, e }, algorithm) => rsa(algorithm).is_some_and(|parameters| {
                RsaPublicKeyComponents { n, e }.verify(parameters, signed, signature).is_ok()
            }),
            (Material::P256(point), "ES256") => {
                UnparsedPublicKey::new(&signature::ECDSA_P256_SHA256_FIXED, point).verify(signed, signature).is_ok()
            }
            (Material::P384(point), "ES384") => {
                UnparsedPublicKey::new(&signature::ECDSA_P384_SHA384_FIXED, point).verify(signed, signature).is_ok()
            }
            _ => false,
        }
    }
}

impl KeySet {
    /// Parses a JSON Web Key Set, skipping unsupported keys.
    ///
    /// # Errors
    /// The JSON is invalid, or it has no usable key.
    pub fn read(json: &[u8]) -> Result<KeySet, String> {
        let set: Value =
            skiff_json::from_slice(json).map_err(|error| format!("the key set is not valid JSON: {error}"))?;
        let keys: Vec<Key> = meta::list_at(&set, &["keys"]).iter().filter_map(Key::read).collect();
        if keys.is_empty() {
            return Err("the key set has no RSA, P-256 or P-384 key".into());
        }

        Ok(KeySet(keys))
    }

    pub fn verify(&self, token: &Token<'_>) -> Verdict {
        if rsa(&token.algorithm).is_none() && !matches!(token.algorithm.as_str(), "ES256" | "ES384") {
            return Verdict::Forged;
        }

        let mut candidates = self.0.iter().filter(|key| token.key_id.is_empty() || key.id == token.key_id).peekable();
        if candidates.peek().is_none() {
            return Verdict::UnknownKey;
        }

        match candidates.any(|key| key.has_signed(token)) {
            true => Verdict::Signed,
            // A token without a key ID may be signed by a newer key.
            false if token.key_id.is_empty() => Verdict::UnknownKey,
            false => Verdict::Forged,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::jwt::TokenSigner;
    use skiff_json::json;

    #[test]
    fn verifies_signature_against_key_set() {
        let signer = TokenSigner::generate("https://a");
        let other = TokenSigner::generate("https://a");
        let set = KeySet::read(signer.key_set().to_string().as_bytes()).unwrap();
        let check = |text: &str, expected: Option<Verdict>| {
            assert_eq!(Token::read(text).map(|token| set.verify(&token)), expected, "{text}");
        };
        let text = signer.sign(&json!({"iss": "https://a", "sub": "ann"}));

        check(&text, Some(Verdict::Signed));
        assert_eq!(Token::read(&text).unwrap().issuer(), "https://a");
        check(&other.sign(&json!({})), Some(Verdict::UnknownKey));

        let parts: Vec<&str> = text.split('.').collect();
        let forge = |header: Value, payload: &str, signature: &str| {
            format!("{}.{payload}.{signature}", B64.encode(header.to_string()))
        };
        let kid = signer.key_set()["keys"][0]["kid"].clone();
        check(&forge(json!({"alg": "none"}), parts[1], ""), Some(Verdict::Forged));
        check(&forge(json!({"alg": "HS256", "kid": kid}), parts[1], parts[2]), Some(Verdict::Forged));
        check(&forge(json!({"alg": "RS256", "kid": kid}), parts[1], parts[2]), Some(Verdict::Forged));
        check(&forge(json!({"alg": "ES256", "kid": kid}), &B64.encode("{}"), parts[2]), Some(Verdict::Forged));
        check(&forge(json!({"alg": "ES256", "crit": ["x"]}), parts[1], parts[2]), None);
        check("a.b", None);
        check("abcdef.0123456789abcdef", None);

        for invalid in ["", "[]", "{\"keys\": [{\"kty\": \"oct\", \"k\": \"AA\"}]}", "{\"keys\": [{\"kty\": \"RSA\"}]}"]
        {
            assert!(KeySet::read(invalid.as_bytes()).is_err(), "{invalid}");
        }
    }

    /// Signed by openssl, with a throwaway key.
    #[test]
    fn verifies_rsa_signature_from_openssl() {
        let n = "mi5Tsqn3e5AzSgyH_r0q7NbZBt9xERiHtC14yR0mTMa6o59JBUghT7U_DRXtNGOblNJMEEpJa6Gn7FwDwV3PgAhEdhB7GQVbz_5ISSgq1wLSzTP3sS0O2nhR7Baccq2o7L2KqHlug8RQm-oGElPRsti0JGZ34QL3IBB4Lp2XkfUUSMKFbvJF6RtOr80hVLYqr44oPOsOiVC7y_ExaUVJ3U0_Jdu2KqncxvUIPCgm0XtAVzUN6xqObm1dheS9I-1MQJv1vnhmbsb5VnirXLas4yp3UtaDdy6wddHj81rQZAWueUB_kFhKHbpYE_MQB75EIAls62GDli-nQ5mlFQ7Mew";
        let set = KeySet::read(json!({"keys": [{"kty": "RSA", "e": "AQAB", "n": n}]}).to_string().as_bytes()).unwrap();

        for (signed, signature) in [
            (
                "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJhbm4ifQ",
                "HNgNpYmlvyl96Tj20cuxtEA_-rdeA3x79n2kK3bb49wBHvKz_W5JS3qQKq4MKebYiMb4Hs5faSlc0yDftOEwyP-BxI72aYm6A1fDMhT2_5MNLUz3tMyNXaas9liljE24QfU23bwGbpICJeilfeSlMnoLzLnVbjHSWGoVFPJH9kEnc4CbGhbDJZlDpdW3aqFhZ8n1-7B92gUDzrdJQvmBEC9-Hd02TW9AJvSqP2bNFTHiUvWyMdlfMVljtY1deQYgkk_zRa35KBT4l_jlZpa_gl7e8vV0xgD52vfSHUZdfzDt3IHoofbQ9EugfNVMA-ZaYsrx4HLFpZbJtB-yGsVfVA",
            ),
            (
                "eyJhbGciOiJQUzM4NCJ9.eyJzdWIiOiJhbm4ifQ",
                "Zc26cn85_CSruvXyCF4HWfQ5soh7EIrb-JZgWXIcfJPvuDbFDZjcn6cQe1mYxjSy_D-2uz9VhQz1XrdVphNHqYihArtRegUTQRpJmgKAM5deYupdG092X7zxakhsiSl1nWIPyo6bhMqBs18U4dmNWymqcNf6m041-XZx1QPviik9DGyCoLUHhC0VQmlNo8K5TsAHSl6VQdfAn3tAGd7DMhKjfLvImEQ7hEx9fSYUl3AVxo3e1qXzu34nIf8mm_IUO4TDMssFPUBu6gxIaf1pGcad9amxlz71NyeGLYVPV93sJ4fgSNGpLxeuzSc7PEffjyEjyy9UkKv25trjrzCvQw",
            ),
        ] {
            let verify = |text: String| set.verify(&Token::read(&text).unwrap());
            assert_eq!(verify(format!("{signed}.{signature}")), Verdict::Signed, "{signed}");
            let other = signed.replace(&B64.encode(r#"{"sub":"ann"}"#), &B64.encode(r#"{"sub":"bob"}"#));
            assert_ne!(verify(format!("{other}.{signature}")), Verdict::Signed, "{other}");
        }
    }
}
