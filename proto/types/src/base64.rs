//! Base64 for API byte fields. Validation and consumers share this decoder, so every accepted value is readable.
//!
//! It matches Go's `encoding/base64`, which upstream uses: the standard alphabet with padding, ignoring line breaks and
//! trailing bits.

use base64::Engine as _;
use base64::alphabet;
use base64::engine::{GeneralPurpose, general_purpose};

const STANDARD: GeneralPurpose =
    GeneralPurpose::new(&alphabet::STANDARD, general_purpose::PAD.with_decode_allow_trailing_bits(true));

/// Decodes a string. `None` if it is not base64.
pub fn decode(text: &str) -> Option<Vec<u8>> {
    if text.contains(['\r', '\n']) {
        STANDARD.decode(text.replace(['\r', '\n'], "")).ok()
    } else {
        STANDARD.decode(text).ok()
    }
}

/// Re-encodes a string in canonical form. Invalid base64 is left unchanged.
pub fn normalize(text: &mut String) {
    if let Some(bytes) = decode(text) {
        *text = encode(&bytes);
    }
}

pub fn encode(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_like_go() {
        let check = |text: &str, expected: Option<&[u8]>| assert_eq!(decode(text).as_deref(), expected, "{text:?}");
        check("", Some(b""));
        check("YWJj", Some(b"abc"));
        check("YW\r\nJj\n", Some(b"abc"));
        check("YQ==", Some(b"a"));
        check("YQ=\n=", Some(b"a"));
        check("YQ", None);
        check("YW Jj", None);
        check("YR==", Some(b"a"));
        check("YWL=", Some(b"ab"));
        check("-_-_", None);
    }
}
