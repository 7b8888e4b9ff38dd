//! Bytes as the API writes them. One decoder for whoever accepts, checks or uses them: what is taken must be readable by all.
//!
//! Source: Go's `encoding/base64`, by which upstream reads: the standard alphabet with padding, where neither line breaks count nor the bits that the last character has beyond
//! the last byte.

use base64::Engine as _;
use base64::alphabet;
use base64::engine::{GeneralPurpose, general_purpose};

const STANDARD: GeneralPurpose =
    GeneralPurpose::new(&alphabet::STANDARD, general_purpose::PAD.with_decode_allow_trailing_bits(true));

/// The bytes of a text; None when it is not base64.
pub fn decode(text: &str) -> Option<Vec<u8>> {
    match text.contains(['\r', '\n']) {
        true => STANDARD.decode(text.replace(['\r', '\n'], "")).ok(),
        false => STANDARD.decode(text).ok(),
    }
}

/// Writes a text as everybody else can read it, too. What is no base64 stays as it is.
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
    fn what_is_read() {
        let check = |text: &str, expect: Option<&[u8]>| assert_eq!(decode(text).as_deref(), expect, "{text:?}");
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
