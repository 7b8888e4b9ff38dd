//! Follows the framing of a client's HTTP/1 requests, and percent-encodes the bytes of their targets that nginx accepts
//! and the `http` crate does not, as in `?query=up{job="a"}`.
//!
//! hyper parses the result, and alone decides where a request ends. After anything unexpected, bytes pass unchanged.

use super::decoder::{chunk_size, number};
use bytes::BytesMut;
use percent_encoding::percent_encode_byte;

/// hyper rejects a longer line.
const LINE_BYTES_MAX: usize = 64 << 10;
/// Makes hyper reject a request with both `Content-Length` and `Transfer-Encoding`, of which it would silently drop the
/// first. A proxy in front may have used that one (RFC 9112, section 6.3).
const INVALID_FIELD: &[u8] = b":\r\n\r\n";

/// The part of a request that comes next.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub enum Position {
    #[default]
    RequestLine,
    Fields,
    /// The bytes that remain of a body, or of a chunk with its line end.
    Data(u64),
    ChunkSize,
    Trailers,
    /// The connection may carry another protocol.
    Upgraded,
    Invalid,
}

#[derive(Default)]
pub struct Scanner {
    pub position: Position,
    length: Option<u64>,
    is_chunked: bool,
    is_upgrade: bool,
    /// The bytes of an incomplete line that were already searched for its end.
    searched: usize,
}

impl Scanner {
    /// Scans the next line or data in `input`, from `start`. Returns its length, or 0 if more input is needed.
    pub fn scan(&mut self, input: &mut BytesMut, start: usize) -> usize {
        let rest = &input[start..];
        if self.opaque_bytes() > 0 {
            let length = self.opaque_bytes().min(rest.len() as u64) as usize;
            self.skip(length);
            return length;
        }

        let new = &rest[self.searched..];
        let Some(end) = memchr::memchr(b'\n', new) else {
            // Such as a TLS handshake, whose sender would wait for a response.
            let is_binary = new.iter().any(|byte| *byte < b'\t');
            if is_binary || rest.len() > LINE_BYTES_MAX {
                self.position = Position::Invalid;
                return rest.len();
            }
            self.searched = rest.len();
            return 0;
        };

        let line = &rest[..=std::mem::take(&mut self.searched) + end];
        let escaped = match self.position {
            Position::RequestLine => escape_target(line),
            Position::Fields if self.is_chunked && self.length.is_some() => Some(INVALID_FIELD.to_vec()),
            _ => None,
        };
        self.position = self.after(line).unwrap_or(Position::Invalid);
        let length = line.len();
        let Some(escaped) = escaped else { return length };

        *input = [&input[..start], &escaped, &input[start + length..]].concat().as_slice().into();
        escaped.len()
    }

    /// How many of the next bytes need no inspection.
    pub fn opaque_bytes(&self) -> u64 {
        match self.position {
            Position::Data(left) => left,
            Position::Upgraded | Position::Invalid => u64::MAX,
            _ => 0,
        }
    }

    /// Passes over at most [`Scanner::opaque_bytes`].
    pub fn skip(&mut self, length: usize) {
        let Position::Data(left) = self.position else { return };
        self.position = match left - length as u64 {
            0 if self.is_chunked => Position::ChunkSize,
            0 => self.end_request(),
            left => Position::Data(left),
        };
    }

    fn after(&mut self, line: &[u8]) -> Option<Position> {
        let is_empty = matches!(line, b"\r\n" | b"\n");
        Some(match self.position {
            _ if self.is_chunked && self.length.is_some() => return None,
            Position::RequestLine if !is_empty => Position::Fields,
            Position::Fields if !is_empty => {
                self.read_field(line)?;
                Position::Fields
            }
            Position::Fields if self.is_chunked => Position::ChunkSize,
            Position::Fields if self.length > Some(0) => Position::Data(self.length?),
            Position::Fields => self.end_request(),
            Position::ChunkSize => match chunk_size(line)? {
                0 => Position::Trailers,
                size => Position::Data(size.checked_add(2)?),
            },
            Position::Trailers if !line.ends_with(b"\r\n") => return None,
            Position::Trailers if is_empty => self.end_request(),
            other => other,
        })
    }

    fn read_field(&mut self, line: &[u8]) -> Option<()> {
        let value = |name: &[u8]| {
            let (start, value) = line.split_at_checked(name.len())?;
            start.eq_ignore_ascii_case(name).then(|| value.trim_ascii())
        };

        match line[0] {
            b't' | b'T' => self.is_chunked |= value(b"transfer-encoding:").is_some(),
            // The proxy never accepts h2c.
            b'u' | b'U' => self.is_upgrade |= value(b"upgrade:").is_some_and(|protocol| protocol != b"h2c"),
            b'c' | b'C' => {
                self.length = value(b"content-length:").map_or(Some(self.length), |text| number(text, 10).map(Some))?
            }
            _ => {}
        }
        Some(())
    }

    fn end_request(&mut self) -> Position {
        if std::mem::take(self).is_upgrade { Position::Upgraded } else { Position::RequestLine }
    }
}

/// The request line with its target encoded, or `None` if it has no byte that may need that.
fn escape_target(line: &[u8]) -> Option<Vec<u8>> {
    if !line.iter().any(|byte| matches!(byte, b'"' | b'<' | b'>' | b'`' | 0x80..)) {
        return None;
    }

    let (method, rest) = line.split_at(memchr::memchr(b' ', line)?);
    let mut escaped = method.to_vec();
    let mut is_query = false;
    for chunk in rest.utf8_chunks() {
        for byte in chunk.valid().bytes() {
            is_query |= byte == b'?';
            match (byte, is_query) {
                (b'<' | b'>', _) | (b'"', true) | (b'`', false) => escaped.extend(percent_encode_byte(byte).bytes()),
                _ => escaped.push(byte),
            }
        }
        escaped.extend(chunk.invalid().iter().flat_map(|byte| percent_encode_byte(*byte).bytes()));
    }
    Some(escaped)
}
