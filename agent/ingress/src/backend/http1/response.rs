//! Parses the head of an HTTP/1 response, and determines where its body ends.
//!
//! Source: RFC 9112, sections 6.3 ("Message Body Length") and 9.3 ("Persistence").

use super::decoder::{Decoder, FIELDS_MAX, invalid, number};
use bytes::{Buf as _, Bytes, BytesMut};
use http::header::{CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use hyper::ext::ReasonPhrase;
use std::io;
use std::mem::MaybeUninit;

const HEAD_BYTES_MAX: usize = 408 << 10;
/// hyper reuses the map for the client's next request, to which the proxy adds its forwarding headers.
const SPARE_FIELDS: usize = 8;

/// How a response continues after its head.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Framing {
    pub decoder: Decoder,
    /// Whether the connection can carry another request.
    pub is_reusable: bool,
}

/// The head of a final response, in the read buffer.
pub struct Head<'b> {
    bytes: &'b [u8],
    pub status: StatusCode,
    pub reason: &'b str,
    pub fields: &'b [httparse::Header<'b>],
    /// The one valid `Content-Length`, unless `Transfer-Encoding` overrides it.
    pub length: Option<u64>,
    pub framing: Framing,
}

/// The headers that affect framing.
#[derive(Default)]
struct FramingHeaders {
    /// `Some(None)` if a value is invalid, or the values differ.
    length: Option<Option<u64>>,
    /// Whether the last transfer coding is `chunked`, if there is any.
    is_chunked: Option<bool>,
    has_close: bool,
    has_keep_alive: bool,
}

pub fn list(value: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii)
}

/// Takes the final head from `input` and converts it, skipping interim responses. `None` if more input is needed. The
/// first `scanned_bytes` bytes were already found incomplete, and are parsed again only once the head may have ended.
pub fn parse<T>(
    input: &mut BytesMut,
    scanned_bytes: usize,
    method: &Method,
    convert: impl FnOnce(&Head<'_>) -> io::Result<T>,
) -> io::Result<Option<T>> {
    let is_end = |bytes: &[u8]| matches!(bytes, [b'\n', b'\r', b'\n'] | [_, b'\n', b'\n']);
    if scanned_bytes == 0 || input[scanned_bytes.saturating_sub(2)..].windows(3).any(is_end) {
        loop {
            let mut fields = [const { MaybeUninit::uninit() }; FIELDS_MAX];
            let mut parsed = httparse::Response::new(&mut []);
            let outcome =
                httparse::ParserConfig::default().parse_response_with_uninit_headers(&mut parsed, input, &mut fields);
            let httparse::Status::Complete(head_length) = outcome.map_err(invalid)? else { break };

            let status = StatusCode::from_u16(parsed.code.unwrap_or_default()).map_err(invalid)?;
            if status.is_informational() && status != StatusCode::SWITCHING_PROTOCOLS {
                input.advance(head_length);
                continue;
            }

            let framing_headers = FramingHeaders::of(parsed.headers);
            let framing = framing_headers.framing(method, status, parsed.version == Some(1))?;
            let length = framing_headers.length.flatten().filter(|_| framing_headers.is_chunked.is_none());
            let reason = parsed.reason.unwrap_or_default();
            let converted = convert(&Head {
                bytes: &input[..head_length],
                status,
                reason,
                fields: parsed.headers,
                length,
                framing,
            })?;
            input.advance(head_length);
            return Ok(Some(converted));
        }
    }

    if input.len() > HEAD_BYTES_MAX { Err(invalid("the response headers are too long")) } else { Ok(None) }
}

pub fn to_response(head: &Head<'_>) -> io::Result<Response<Framing>> {
    // A copy, so that an HPACK table that holds one value does not retain the read buffer.
    let copy = Bytes::copy_from_slice(head.bytes);
    let mut headers = HeaderMap::with_capacity(head.fields.len() + SPARE_FIELDS);
    let mut length = head.length;
    for field in head.fields {
        let name = HeaderName::from_bytes(field.name.as_bytes()).map_err(invalid)?;
        if name == CONTENT_LENGTH {
            let Some(length) = length.take() else { continue };
            if field.value.contains(&b',') {
                headers.append(name, length.into());
                continue;
            }
        } else if name == TRANSFER_ENCODING || (name == CONNECTION && field.value.eq_ignore_ascii_case(b"keep-alive")) {
            continue;
        }

        let start = field.value.as_ptr().addr().saturating_sub(head.bytes.as_ptr().addr());
        let value = if field.value.is_empty() { Bytes::new() } else { copy.slice(start..start + field.value.len()) };
        headers.append(name, HeaderValue::from_maybe_shared(value).map_err(invalid)?);
    }

    let mut response = Response::new(head.framing);
    *response.status_mut() = head.status;
    *response.headers_mut() = headers;
    if Some(head.reason) != head.status.canonical_reason() {
        response.extensions_mut().insert(ReasonPhrase::try_from(head.reason.as_bytes()).map_err(invalid)?);
    }
    Ok(response)
}

impl FramingHeaders {
    fn of(fields: &[httparse::Header<'_>]) -> FramingHeaders {
        let mut headers = FramingHeaders::default();
        for httparse::Header { name, value } in fields {
            if name.eq_ignore_ascii_case("content-length") {
                for length in list(value).map(|digits| number(digits, 10)) {
                    headers.length = Some(length.filter(|_| headers.length.is_none_or(|earlier| earlier == length)));
                }
            } else if name.eq_ignore_ascii_case("transfer-encoding") {
                headers.is_chunked = list(value).next_back().map(|coding| coding.eq_ignore_ascii_case(b"chunked"));
            } else if name.eq_ignore_ascii_case("connection") {
                for option in list(value) {
                    headers.has_close |= option.eq_ignore_ascii_case(b"close");
                    headers.has_keep_alive |= option.eq_ignore_ascii_case(b"keep-alive");
                }
            } else if name.eq_ignore_ascii_case("keep-alive") {
                // Node.js announces any timeout below a second like this.
                headers.has_close |= list(value).any(|parameter| parameter.eq_ignore_ascii_case(b"timeout=0"));
            }
        }
        headers
    }

    fn framing(&self, method: &Method, status: StatusCode, is_http11: bool) -> io::Result<Framing> {
        let is_tunnel = status == StatusCode::SWITCHING_PROTOCOLS || (method == Method::CONNECT && status.is_success());
        let is_empty = is_tunnel || method == Method::HEAD || matches!(status.as_u16(), 204 | 304);
        let decoder = match (self.is_chunked, self.length) {
            _ if is_empty => Decoder::Length(0),
            (Some(_), _) if !is_http11 => return Err(invalid("Transfer-Encoding in an HTTP/1.0 response")),
            (Some(true), _) => Decoder::ChunkSize,
            (Some(false), _) | (None, None) => Decoder::UntilClose,
            (None, Some(length)) => Decoder::Length(length.ok_or_else(|| invalid("invalid Content-Length"))?),
        };

        let is_persistent = !self.has_close && (is_http11 || self.has_keep_alive);
        let is_ambiguous = self.is_chunked.is_some() && self.length.is_some();
        let is_reusable = is_persistent && !is_tunnel && !is_ambiguous && decoder != Decoder::UntilClose;
        Ok(Framing { decoder, is_reusable })
    }
}
