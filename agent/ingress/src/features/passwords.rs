//! Password files for basic authentication, in the formats that `htpasswd` and `openssl passwd` write.
//!
//! MD5-crypt is computed here, on RustCrypto's MD5, because RustCrypto has no crate for it. `pwhash` lacks `$apr1$`,
//! `htpasswd-verify` lacks `$1$`, and `crypt3_rs` 0.1 would add a second, older MD5 implementation to replace 20 lines.
//!
//! Source: NGINX documentation, `auth_basic_user_file`; Apache documentation, "Password Formats".

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use k8s_openapi::api::core::v1::Secret;
use md5::{Digest as _, Md5};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use sha_crypt::{PasswordVerifier as _, ShaCrypt};
use skiff_routing::password_hashes::{PASSWORD_BYTES_MAX, is_supported};
use std::collections::BTreeMap;
use std::fmt;
use subtle::ConstantTimeEq as _;

/// The password hash of each user.
#[derive(Clone, PartialEq)]
pub struct Passwords {
    hashes: BTreeMap<String, String>,
    /// Whether there is no user, or an entry that cannot be checked.
    pub has_problem: bool,
}

/// Omits the hashes.
impl fmt::Debug for Passwords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Passwords").finish_non_exhaustive()
    }
}

impl Passwords {
    /// With `is_map`, each key is a user. Otherwise the key `auth` holds lines of `USER:HASH`.
    pub fn new(secret: &Secret, is_map: bool) -> Passwords {
        let entries = secret.data.iter().flatten().filter(|(key, _)| is_map || *key == "auth");
        let mut hashes = BTreeMap::new();
        let mut has_problem = false;
        for (key, value) in entries {
            let text = String::from_utf8_lossy(&value.0);
            let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
            for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
                let (user, rest) = if is_map { (key.as_str(), line) } else { line.split_once(':').unwrap_or_default() };
                match rest.split(':').next().filter(|hash| is_supported(hash)) {
                    Some(hash) => {
                        hashes.entry(user.to_owned()).or_insert_with(|| hash.to_owned());
                    }
                    None => has_problem = true,
                }
            }
        }

        Passwords { has_problem: has_problem || hashes.is_empty(), hashes }
    }

    pub fn is_empty(&self) -> bool {
        self.hashes.is_empty()
    }

    /// The stored hash and the offered password, if an `Authorization` header names a known user.
    pub fn attempt(&self, authorization: &[u8]) -> Option<(&str, Vec<u8>)> {
        let (_, encoded) =
            authorization.split_at_checked(6).filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"basic "))?;
        let mut user = BASE64_STANDARD.decode(encoded.trim_ascii()).ok()?;
        let password = user.split_off(user.iter().position(|byte| *byte == b':')? + 1);
        user.pop();
        let hash = self.hashes.get(str::from_utf8(&user).ok()?)?;
        (password.len() <= PASSWORD_BYTES_MAX).then_some((hash, password))
    }
}

/// Checks a password against a hash of [`Passwords`]. This is slow by design.
pub fn verify(hash: &str, password: &[u8]) -> bool {
    let is_equal = |left: &[u8], right: &[u8]| bool::from(left.ct_eq(right));
    if let Some(cleartext) = hash.strip_prefix("{PLAIN}") {
        // Digests have one length, so the comparison does not reveal the password's.
        return is_equal(digest(&SHA256, cleartext.as_bytes()).as_ref(), digest(&SHA256, password).as_ref());
    }

    if let Some(encoded) = hash.strip_prefix("{SHA}").or_else(|| hash.strip_prefix("{SSHA}")) {
        let stored = BASE64_STANDARD.decode(encoded).unwrap_or_default();
        let Some((checksum, salt)) = stored.split_at_checked(20) else { return false };
        return is_equal(digest(&SHA1_FOR_LEGACY_USE_ONLY, &[password, salt].concat()).as_ref(), checksum);
    }

    match hash.split('$').collect::<Vec<_>>()[..] {
        ["", id @ ("apr1" | "1"), salt, checksum] => {
            is_equal(&md5_crypt(id, salt.as_bytes(), password), checksum.as_bytes())
        }
        ["", "5" | "6", ..] => ShaCrypt::default().verify_password(password, hash).is_ok(),
        _ => bcrypt::verify(password, hash).unwrap_or(false),
    }
}

/// The checksum part of an MD5-crypt hash. Apache's variant, the default of `htpasswd`, differs only in `id`.
fn md5_crypt(id: &str, salt: &[u8], password: &[u8]) -> Vec<u8> {
    const ALPHABET: &[u8] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let mut initial_input = [password, b"$", id.as_bytes(), b"$", salt].concat();
    initial_input.extend(Md5::digest([password, salt, password].concat()).iter().cycle().take(password.len()));
    let lengths =
        std::iter::successors(Some(password.len()), |length| Some(length / 2)).take_while(|length| *length > 0);
    initial_input.extend(lengths.map(|length| if length % 2 == 1 { 0 } else { password[0] }));

    let checksum = (0..1000).fold(Md5::digest(initial_input), |checksum, round| {
        let (head, tail) = if round % 2 == 1 { (password, &checksum[..]) } else { (&checksum[..], password) };
        let unless_multiple = |divisor: i32, part| if round % divisor == 0 { &[][..] } else { part };
        Md5::digest([head, unless_multiple(3, salt), unless_multiple(7, password), tail].concat())
    });

    let groups: [&[usize]; 6] = [&[0, 6, 12], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]];
    let encode = |group: &[usize]| {
        let bits = group.iter().fold(0, |bits, index| (bits << 8) | usize::from(checksum[*index]));
        (0..=group.len()).map(move |digit| ALPHABET[(bits >> (6 * digit)) & 63])
    };
    groups.into_iter().flat_map(encode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    fn file(key: &str, text: &str) -> Passwords {
        let secret = json!({"metadata": {}, "data": {key: BASE64_STANDARD.encode(text)}});
        Passwords::new(&skiff_json::from_value(secret).unwrap(), key != "auth")
    }

    fn admits(passwords: &Passwords, credentials: &str) -> bool {
        let header = format!("Basic {}", BASE64_STANDARD.encode(credentials));
        passwords.attempt(header.as_bytes()).is_some_and(|(hash, password)| verify(hash, &password))
    }

    #[test]
    fn verifies_hashes_from_openssl_and_libxcrypt() {
        let hashes = [
            "$apr1$Qx3.ab/Z$0VEXdKzsBDhc2yxY.qAsB.",
            "$1$Qx3.ab/Z$yy9VhkQwNuXwmlyrhIjIk.",
            "$5$Qx3.ab/Z$EOA4onSZD6jr0bIFaa6mAmNQIiE/8qE8/2iO85/EvI4",
            "$6$Qx3.ab/Z$TfoyAbPhyFQLv9F23Xiklz8dxxGDlVcEqQiXSAUsd/K/bEC088UYnfq8lIkc7ejDz1qJ30RrJVPAMUlHXv2/W1",
            "$2y$04$abcdefghijklmnopqrstuuNZgwA5zYBPnTb.yYpExv5ERCXZ8Bkey",
            "{SHA}i8QuiUDBGAViIoR1Td2Jw/e0BNE=",
            "{SSHA}74AA8OUDb+CiXBGWQ0dlvnmU32tzYWx0",
            "{PLAIN}open sesame, a longer one",
        ];

        for hash in hashes {
            for passwords in [file("auth", &format!("\u{feff}# staff\r\nann:{hash}:Ann \r\n\r\n")), file("ann", hash)] {
                assert!(admits(&passwords, "ann:open sesame, a longer one") && !passwords.has_problem, "{hash}");
                assert!(!admits(&passwords, "ann:") && !admits(&passwords, "bob:open sesame, a longer one"), "{hash}");
            }
        }
    }

    #[test]
    fn unsupported_and_costly_hashes_are_reported() {
        for text in ["", "ann", "ann:", "ann:abJnggxhB/yWI", "ann:$2y$31$x", "ann:$6$rounds=999999999$salt$x"] {
            let passwords = file("auth", text);
            assert!(passwords.has_problem && passwords.is_empty(), "{text}");
        }
    }
}
