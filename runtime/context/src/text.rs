//! Decodes the text files of a build.

use crate::error::{Error, Result};

/// Decodes a Dockerfile or an ignore file, and returns whether bytes of another encoding were replaced with U+FFFD.
/// The caller tolerates those in comments.
pub fn decode(file: &str, bytes: &[u8]) -> Result<(String, bool)> {
    let (text, has_invalid_bytes) = match skiff_base::text::decode(bytes) {
        Ok(text) => (text, false),
        Err(error) if bytes.contains(&0) => return Err(Error::new(format!("{file}: {error}"))),
        Err(_) => (String::from_utf8_lossy(bytes).trim_start_matches('\u{feff}').to_owned(), true),
    };
    let text = if text.contains('\n') { text } else { text.replace('\r', "\n") };
    Ok((text, has_invalid_bytes))
}
