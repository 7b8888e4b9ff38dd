//! Decodes the text files that users supply, as editors and shells save them.
//!
//! Windows editors write a byte order mark (BOM), and PowerShell's `>` writes UTF-16. Legacy 8-bit encodings cannot be
//! told apart, so they are rejected instead of guessed.

use std::io;
use std::path::Path;

/// Reads and [decodes](decode) a file.
///
/// # Errors
/// The message does not name the file.
pub fn read(path: &Path) -> io::Result<String> {
    decode(&std::fs::read(path)?)
}

/// Decodes UTF-8 or UTF-16 and removes the BOM. Line endings are unchanged.
///
/// # Errors
/// Fails with `InvalidData` for any other encoding. The message has the line, but none of the text.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let text = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => return Err(invalid("the text is UTF-32".into())),
        [0xff, 0xfe, ..] | [1..=0x7f, 0, _, 0, ..] => utf16(bytes, u16::from_le_bytes)?,
        [0xfe, 0xff, ..] | [0, 1..=0x7f, 0, _, ..] => utf16(bytes, u16::from_be_bytes)?,
        _ => String::from_utf8(bytes.to_vec()).map_err(|error| {
            let offset = error.utf8_error().valid_up_to();
            let line = 1 + bytes[..offset].iter().filter(|byte| **byte == b'\n').count();
            invalid(format!("line {line} is not UTF-8 (byte {offset} is {:#04x}, perhaps Latin-1)", bytes[offset]))
        })?,
    };
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> io::Result<String> {
    let (pairs, rest) = bytes.as_chunks();
    let text = char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<String, _>>().ok();
    text.filter(|text| rest.is_empty() && !text.contains('\0'))
        .ok_or_else(|| invalid("the text starts as UTF-16, but is not valid UTF-16".into()))
}

fn invalid(cause: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{cause}; save the file as UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_utf8_and_utf16_with_or_without_bom() {
        let text = "a: Grüße 😀\r\n";
        for saved in [text.to_owned(), format!("\u{feff}{text}")] {
            let utf16 = |bytes: fn(u16) -> [u8; 2]| saved.encode_utf16().flat_map(bytes).collect::<Vec<_>>();
            for bytes in [saved.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                assert_eq!(decode(&bytes).unwrap(), text, "{bytes:?}");
            }
        }

        assert_eq!(decode(b"").unwrap(), "");
    }

    #[test]
    fn names_the_cause_for_other_encodings() {
        let check = |bytes: &[u8], expected: &str| {
            let message = decode(bytes).unwrap_err().to_string();
            assert!(message.contains(expected) && message.ends_with("as UTF-8"), "{message}");
        };

        check(b"a\nGr\xfc\xdfe", "line 2 is not UTF-8");
        check(b"\xff\xfe\0\0a\0\0\0", "UTF-32");
        check(b"\xff\xfea\0b", "not valid UTF-16");
        check(b"\xff\xfe\x00\xd8a\0", "not valid UTF-16");
    }
}
