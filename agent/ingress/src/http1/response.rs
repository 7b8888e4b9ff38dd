//! Parses the head of an HTTP/1 response, and determines where its body ends.
//!
//! Source: RFC 9112, sections 6.3 ("Message Body Length") and 9.3 ("Persistence").

use std::io;
use std::mem::MaybeUninit;

use bytes::{Buf as _, Bytes, BytesMut};
use http::header::{CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use hyper::ext::ReasonPhrase;

use super::decoder::{Decoder, FIELDS_MAX, invalid, number};

const HEAD_BYTES_MAX: usize = 408 << 10;
/// hyper reuses the map for the client's next request, to which the proxy adds its forwarding headers.
const SPARE_FIELDS: usize = 6;

/// How a response continues after its head.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Framing {
    pub decoder: Decoder,
    /// Whether the connection can carry another request.
    pub is_reusable: bool,
}

/// The headers that affect framing.
#[derive(Default)]
struct FramingHeaders {
    /// `Some(None)` if a value is invalid, or the values differ.
    length: Option<Option<u64>>,
    length_count: usize,
    /// Whether the last transfer coding is `chunked`, if there is any.
    is_chunked: Option<bool>,
    has_close: bool,
    has_keep_alive: bool,
}

pub fn list(value: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii)
}

/// Takes the final head from `input`, skipping interim responses. `None` if more input is needed. The first `seen`
/// bytes were already found incomplete, and are parsed again only once the head may have ended.
pub fn parse(input: &mut BytesMut, seen: usize, method: &Method) -> io::Result<Option<Response<Framing>>> {
    let is_end = |bytes: &[u8]| matches!(bytes, [b'\n', b'\r', b'\n'] | [_, b'\n', b'\n']);
    if seen == 0 || input[seen.saturating_sub(2)..].windows(3).any(is_end) {
        while let Some(response) = parse_one(input, method)? {
            if !response.status().is_informational() || response.status() == StatusCode::SWITCHING_PROTOCOLS {
                return Ok(Some(response));
            }
        }
    }
    if input.len() > HEAD_BYTES_MAX { Err(invalid("the response headers are too long")) } else { Ok(None) }
}

fn parse_one(input: &mut BytesMut, method: &Method) -> io::Result<Option<Response<Framing>>> {
    let (mut fields, mut parsed) = ([const { MaybeUninit::uninit() }; FIELDS_MAX], httparse::Response::new(&mut []));
    let outcome = httparse::ParserConfig::default().parse_response_with_uninit_headers(&mut parsed, input, &mut fields);
    let httparse::Status::Complete(length) = outcome.map_err(invalid)? else { return Ok(None) };
    let status = StatusCode::from_u16(parsed.code.unwrap_or_default()).map_err(invalid)?;
    // A copy, so that an HPACK table that holds one value does not retain the read buffer.
    let head = Bytes::copy_from_slice(&input[..length]);
    let mut headers = HeaderMap::with_capacity(parsed.headers.len() + SPARE_FIELDS);
    let mut found = FramingHeaders::default();
    for field in parsed.headers.iter() {
        let name = HeaderName::from_bytes(field.name.as_bytes()).map_err(invalid)?;
        if found.read(&name, field.value) {
            let start = field.value.as_ptr().addr().saturating_sub(input.as_ptr().addr());
            let value =
                if field.value.is_empty() { Bytes::new() } else { head.slice(start..start + field.value.len()) };
            headers.append(name, HeaderValue::from_maybe_shared(value).map_err(invalid)?);
        }
    }
    let mut response = Response::new(found.framing(method, status, parsed.version == Some(1))?);
    match found.length {
        Some(Some(length)) if found.is_chunked.is_none() => {
            if found.length_count > 1 {
                headers.insert(CONTENT_LENGTH, length.into());
            }
        }
        Some(_) => drop(headers.remove(CONTENT_LENGTH)),
        None => {}
    }
    (*response.status_mut(), *response.headers_mut()) = (status, headers);
    if let Some(reason) = parsed.reason.filter(|reason| Some(*reason) != status.canonical_reason()) {
        response.extensions_mut().insert(ReasonPhrase::try_from(reason.as_bytes()).map_err(invalid)?);
    }
    input.advance(length);
    Ok(Some(response))
}

impl FramingHeaders {
    /// Records a header. False if it has no further use.
    fn read(&mut self, name: &HeaderName, value: &[u8]) -> bool {
        if name == CONTENT_LENGTH {
            for length in list(value).map(|digits| number(digits, 10)) {
                self.length = Some(length.filter(|_| self.length.is_none_or(|earlier| earlier == length)));
                self.length_count += 1;
            }
        } else if name == TRANSFER_ENCODING {
            self.is_chunked = list(value).next_back().map(|coding| coding.eq_ignore_ascii_case(b"chunked"));
            return false;
        } else if name == CONNECTION {
            self.has_close |= list(value).any(|option| option.eq_ignore_ascii_case(b"close"));
            self.has_keep_alive |= list(value).any(|option| option.eq_ignore_ascii_case(b"keep-alive"));
            return !value.eq_ignore_ascii_case(b"keep-alive");
        }
        true
    }

    fn framing(&self, method: &Method, status: StatusCode, is_http11: bool) -> io::Result<Framing> {
        let is_tunnel = status == StatusCode::SWITCHING_PROTOCOLS || (method == Method::CONNECT && status.is_success());
        let is_empty = is_tunnel || method == Method::HEAD || matches!(status.as_u16(), 100..200 | 204 | 304);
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
