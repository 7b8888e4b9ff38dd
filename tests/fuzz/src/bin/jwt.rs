//! ServiceAccount and OIDC tokens. The input is a token, and its lines are also a header, claims and a key set.

#![no_main]

#[path = "../../../../controller/apiserver/src/config/jwt.rs"]
mod jwt;
#[path = "../../../../controller/apiserver/src/components/auth/oidc/keys.rs"]
mod keys;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use jwt::TokenSigner;
use keys::{KeySet, Token, Verdict};
use libfuzzer_sys::fuzz_target;
use std::hint::black_box;
use std::sync::LazyLock;

const NOW: i64 = 1000;
static SIGNER: LazyLock<TokenSigner> = LazyLock::new(|| TokenSigner::generate("skiff"));

fuzz_target!(|input: &str| {
    let mut lines = input.lines();
    let [header, claims, key_set] = std::array::from_fn(|_| lines.next().unwrap_or_default());
    let forged = [header.as_bytes(), claims.as_bytes(), &[1; 64]].map(|part| BASE64.encode(part)).join(".");
    let key_set = KeySet::read(key_set.as_bytes()).unwrap_or_default();

    for text in [input, &forged] {
        black_box(SIGNER.is_own_issuer(text));
        assert!(SIGNER.verify(text, NOW).is_err());
        assert!(Token::read(text).is_none_or(|token| key_set.verify(&token) != Verdict::Signed));
    }

    // Signing is slow, so only inputs without a header get a real signature.
    if header.is_empty()
        && let Ok(claims) = skiff_json::from_str(claims)
        && let Ok(accepted) = SIGNER.verify(&SIGNER.sign(&claims), NOW)
    {
        assert!(accepted["iss"] == "skiff" && accepted["exp"].as_i64() > Some(NOW));
    }
});
