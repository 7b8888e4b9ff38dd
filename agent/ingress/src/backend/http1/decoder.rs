//! Decodes the body of an HTTP/1 response. Ambiguous framing is an error, because the connection is reused for other
//! clients.
//!
//! Source: RFC 9112, sections 6.3 ("Message Body Length") and 7.1 ("Chunked Transfer Coding").

use bytes::{Buf as _, Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue};
use hyper::body::Frame;
use std::io;

/// Maximum fields in a head or in trailers.
pub const FIELDS_MAX: usize = 100;
/// Maximum size of a chunk's first line, and of the trailers.
const METADATA_BYTES_MAX: usize = 16 << 10;

/// The part of a body that comes next.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Decoder {
    /// The bytes that remain. Every complete body ends in `Length(0)`.
    Length(u64),
    UntilClose,
    ChunkSize,
    ChunkData(u64),
    Trailers,
}

pub fn invalid(reason: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// Parses digits only: `from_str_radix` also accepts a sign.
pub fn number(digits: &[u8], radix: u32) -> Option<u64> {
    let append_digit =
        |sum: u64, digit: &u8| sum.checked_mul(radix.into())?.checked_add(char::from(*digit).to_digit(radix)?.into());
    digits.iter().try_fold(0, append_digit).filter(|_| !digits.is_empty())
}

impl Decoder {
    pub fn is_done(self) -> bool {
        self == Decoder::Length(0)
    }

    /// Takes the next frame from `input`. `None` if the body is complete or more input is needed.
    pub fn decode(&mut self, input: &mut BytesMut) -> io::Result<Option<Frame<Bytes>>> {
        while !input.is_empty() {
            match self {
                Decoder::Length(0) => break,
                Decoder::UntilClose => return Ok(Some(Frame::data(input.split().freeze()))),
                Decoder::ChunkData(0) if input[..] == *b"\r" => break,
                Decoder::ChunkData(0) if input.starts_with(b"\r\n") => {
                    input.advance(2);
                    *self = Decoder::ChunkSize;
                }
                Decoder::ChunkData(0) => return Err(invalid("a chunk is longer than its size")),
                Decoder::Length(remaining) | Decoder::ChunkData(remaining) => {
                    let length = (*remaining).min(input.len() as u64);
                    *remaining -= length;
                    return Ok(Some(Frame::data(input.split_to(length as usize).freeze())));
                }
                Decoder::ChunkSize => {
                    let Some(line) = take_through(input, b"\n")? else { break };
                    let size = chunk_size(&line).ok_or_else(|| invalid("invalid chunk size"))?;
                    *self = if size == 0 { Decoder::Trailers } else { Decoder::ChunkData(size) };
                }
                Decoder::Trailers if input.starts_with(b"\r\n") => {
                    input.advance(2);
                    *self = Decoder::Length(0);
                }
                Decoder::Trailers => {
                    let Some(section) = take_through(input, b"\r\n\r\n")? else { break };
                    let trailers = trailers(&section).ok_or_else(|| invalid("invalid trailers"))?;
                    *self = Decoder::Length(0);
                    return Ok(Some(Frame::trailers(trailers)));
                }
            }
        }
        Ok(None)
    }

    /// Handles the end of the input.
    pub fn close(&mut self) -> io::Result<()> {
        if *self != Decoder::UntilClose {
            return Err(invalid("the connection closed before the end of the response"));
        }
        *self = Decoder::Length(0);
        Ok(())
    }
}

fn take_through(input: &mut BytesMut, delimiter: &[u8]) -> io::Result<Option<BytesMut>> {
    match input.windows(delimiter.len()).take(METADATA_BYTES_MAX).position(|window| window == delimiter) {
        Some(position) => Ok(Some(input.split_to(position + delimiter.len()))),
        None if input.len() >= METADATA_BYTES_MAX + delimiter.len() => {
            Err(invalid("chunk extensions or trailers too long"))
        }
        None => Ok(None),
    }
}

pub fn chunk_size(line: &[u8]) -> Option<u64> {
    let line = line.strip_suffix(b"\r\n").filter(|line| !line.contains(&b'\r'))?;
    number(line.split(|byte| *byte == b';').next()?.trim_ascii_end(), 16)
}

fn trailers(section: &[u8]) -> Option<HeaderMap> {
    let mut fields = [httparse::EMPTY_HEADER; FIELDS_MAX];
    let httparse::Status::Complete((length, fields)) = httparse::parse_headers(section, &mut fields).ok()? else {
        return None;
    };
    let convert = |field: &httparse::Header<'_>| {
        HeaderName::try_from(field.name).ok().zip(HeaderValue::from_bytes(field.value).ok())
    };
    (length == section.len()).then(|| fields.iter().map(convert).collect())?
}
