//! Rewrites links in streaming HTML to go through the proxy. Only URL attribute values change.
//!
//! It is not a full parser: it only finds tag boundaries (HTML standard, section 13.2.5).

use super::links::LinkRewriter;
use crate::protocol::http::media;
use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::{DeflateDecoder, DeflateEncoder, GzEncoder, MultiGzDecoder};
use futures_util::{StreamExt as _, stream};
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HeaderValue, LOCATION};
use hyper::body::Body as _;
use std::io::{self, Write};

/// Longer tags are passed through unchanged.
const TAG_BYTES_MAX: usize = 64 << 10;

/// The attributes that hold addresses, and the tags that have them. Source: HTML 4.01 and the HTML standard, their
/// indices of attributes.
const URL_ATTRIBUTES: &[(&str, &[&str])] = &[
    ("action", &["form"]),
    ("background", &["body"]),
    ("cite", &["blockquote", "del", "ins", "q"]),
    ("classid", &["object"]),
    ("codebase", &["applet", "object"]),
    ("data", &["object"]),
    ("formaction", &["button", "input"]),
    ("href", &["a", "area", "base", "link"]),
    ("icon", &["command"]),
    ("longdesc", &["frame", "iframe", "img"]),
    ("manifest", &["html"]),
    ("poster", &["video"]),
    ("profile", &["head"]),
    ("src", &["audio", "embed", "frame", "iframe", "img", "input", "script", "source", "video"]),
    ("usemap", &["img", "input", "object"]),
];
/// Raw text elements and their end tags.
const RAW: &[(&str, &str)] = &[
    ("iframe", "</iframe"),
    ("noembed", "</noembed"),
    ("noframes", "</noframes"),
    ("script", "</script"),
    ("style", "</style"),
    ("textarea", "</textarea"),
    ("title", "</title"),
    ("xmp", "</xmp"),
];

/// Rewrites a response's `Location` header or its HTML links.
pub fn rewrite(mut response: Response, links: LinkRewriter) -> Response {
    if let Some(to) = response.headers().get(LOCATION).and_then(|to| to.to_str().ok()) {
        if let Ok(to) = HeaderValue::from_str(&links.rewrite_url(to)) {
            response.headers_mut().insert(LOCATION, to);
        }
        return response;
    }

    let text =
        |name| response.headers().get(name).and_then(|value: &HeaderValue| value.to_str().ok()).unwrap_or_default();
    if media::essence(text(CONTENT_TYPE)) != "text/html" {
        return response;
    }
    // There is no body, as in a response to HEAD.
    if response.body().is_end_stream() {
        return response;
    }
    let Some(page) = EncodedPage::new(text(CONTENT_ENCODING), links) else { return response };

    response.headers_mut().remove(CONTENT_LENGTH);
    response.map(|body| {
        let pieces = body.into_data_stream().map(|piece| piece.map_err(io::Error::other));
        Body::from_stream(stream::unfold(Some((pieces, page)), |state| async move {
            let (mut pieces, mut page) = state?;
            Some(match pieces.next().await {
                Some(Ok(piece)) => match page.take(&piece) {
                    Ok(done) => (Ok(done), Some((pieces, page))),
                    Err(error) => (Err(error), None),
                },
                Some(Err(error)) => (Err(error), None),
                None => (page.end(), None),
            })
        }))
    })
}

/// A page rewriter for one content encoding.
enum EncodedPage {
    Plain(Page<Vec<u8>>),
    Gzip(Box<MultiGzDecoder<Page<GzEncoder<Vec<u8>>>>>),
    Deflate(Box<DeflateDecoder<Page<DeflateEncoder<Vec<u8>>>>>),
}

impl EncodedPage {
    /// Returns `None` for an unsupported encoding, whose links are left unchanged.
    fn new(coding: &str, links: LinkRewriter) -> Option<EncodedPage> {
        let level = Compression::fast();
        Some(match coding.to_ascii_lowercase().as_str() {
            "" | "identity" => EncodedPage::Plain(Page::new(links, Vec::new())),
            "gzip" | "x-gzip" => {
                EncodedPage::Gzip(Box::new(MultiGzDecoder::new(Page::new(links, GzEncoder::new(Vec::new(), level)))))
            }
            "deflate" => EncodedPage::Deflate(Box::new(DeflateDecoder::new(Page::new(
                links,
                DeflateEncoder::new(Vec::new(), level),
            )))),
            _ => return None,
        })
    }

    /// Processes a chunk and flushes the output, so that a browser can render progressively.
    fn take(&mut self, piece: &[u8]) -> io::Result<Bytes> {
        let done = match self {
            EncodedPage::Plain(page) => {
                page.write_all(piece)?;
                &mut page.out
            }
            EncodedPage::Gzip(page) => {
                page.write_all(piece)?;
                page.flush()?;
                page.get_mut().out.get_mut()
            }
            EncodedPage::Deflate(page) => {
                page.write_all(piece)?;
                page.flush()?;
                page.get_mut().out.get_mut()
            }
        };
        Ok(std::mem::take(done).into())
    }

    fn end(self) -> io::Result<Bytes> {
        let rest = match self {
            EncodedPage::Plain(page) => page.end()?,
            EncodedPage::Gzip(page) => page.finish()?.end()?.finish()?,
            EncodedPage::Deflate(page) => page.finish()?.end()?.finish()?,
        };
        Ok(rest.into())
    }
}

/// A streaming HTML link rewriter.
struct Page<W> {
    links: LinkRewriter,
    out: W,
    /// Buffered input that is incomplete.
    pending: Vec<u8>,
    /// The terminator of the current comment or raw text element.
    until: Option<&'static str>,
}

impl<W: Write> Page<W> {
    fn new(links: LinkRewriter, out: W) -> Page<W> {
        Page { links, out, pending: Vec::new(), until: None }
    }

    fn end(mut self) -> io::Result<W> {
        self.out.write_all(&self.pending)?;
        Ok(self.out)
    }

    /// Writes the complete part of `text` and returns its length.
    fn process(&mut self, text: &[u8]) -> io::Result<usize> {
        let mut at = 0;
        loop {
            if let Some(until) = self.until {
                let found = find(&text[at..], until);
                // The chunk may end in the middle of the terminator.
                let end = at + found.unwrap_or((text.len() - at).saturating_sub(until.len() - 1));
                self.out.write_all(&text[at..end])?;
                if found.is_none() {
                    return Ok(end);
                }
                at = end;
                self.until = None;
            }

            let open = text[at..].iter().position(|byte| *byte == b'<').map_or(text.len(), |open| at + open);
            self.out.write_all(&text[at..open])?;
            at = open;

            let length = match length(&text[at..]) {
                Some(length) => length,
                None if text.len() - at > TAG_BYTES_MAX => 1,
                None => return Ok(at),
            };
            self.tag(&text[at..at + length])?;
            at += length;
        }
    }

    fn tag(&mut self, tag: &[u8]) -> io::Result<()> {
        let name = tag[1..].split(|byte| !byte.is_ascii_alphanumeric()).next().unwrap_or_default();
        let raw = RAW.iter().find(|(raw, _)| name.eq_ignore_ascii_case(raw.as_bytes())).map(|(_, end)| *end);
        self.until = if tag == COMMENT { Some("-->") } else { raw };

        let mut written = 0;
        for (from, to) in addresses(tag, name) {
            let Ok(address) = std::str::from_utf8(&tag[from..to]) else { continue };
            self.out.write_all(&tag[written..from])?;
            self.out.write_all(self.links.rewrite_url(address).as_bytes())?;
            written = to;
        }
        self.out.write_all(&tag[written..])
    }
}

impl<W: Write> Write for Page<W> {
    fn write(&mut self, piece: &[u8]) -> io::Result<usize> {
        let mut text = std::mem::take(&mut self.pending);
        text.extend_from_slice(piece);
        let consumed = self.process(&text)?;
        text.drain(..consumed);
        self.pending = text;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

const COMMENT: &[u8] = b"<!--";

fn find(text: &[u8], wanted: &str) -> Option<usize> {
    text.windows(wanted.len()).position(|part| part.eq_ignore_ascii_case(wanted.as_bytes()))
}

/// The length of the tag at the start of `text`, or `None` if it is incomplete. A `<` that starts no tag has length 1.
fn length(text: &[u8]) -> Option<usize> {
    if text.starts_with(COMMENT) {
        return Some(COMMENT.len());
    }
    if COMMENT.starts_with(text) {
        return None;
    }
    if !(text[1].is_ascii_alphabetic() || matches!(text[1], b'/' | b'!' | b'?')) {
        return Some(1);
    }

    let mut quote = None;
    let mut before = b'<';
    for (at, byte) in text.iter().enumerate().skip(1) {
        match (quote, byte) {
            (None, b'>') => return Some(at + 1),
            // A quote only starts a value after `=`.
            (None, b'"' | b'\'') if before == b'=' => quote = Some(byte),
            (Some(open), byte) if open == byte => quote = None,
            _ => {}
        }
        if !byte.is_ascii_whitespace() {
            before = *byte;
        }
    }
    None
}

/// The byte ranges of a tag's URL attribute values.
fn addresses(tag: &[u8], name: &[u8]) -> Vec<(usize, usize)> {
    let mut found = Vec::new();
    let mut at = 1 + name.len();
    let skip =
        |at: usize, is_skipped: fn(&u8) -> bool| at + tag[at..].iter().take_while(|byte| is_skipped(byte)).count();
    while !name.is_empty() && at < tag.len() {
        let from = skip(at, |byte| byte.is_ascii_whitespace() || matches!(byte, b'/' | b'>' | b'='));
        let to = skip(from, |byte| !byte.is_ascii_whitespace() && !matches!(byte, b'/' | b'>' | b'='));
        let attribute = &tag[from..to];
        at = skip(to, u8::is_ascii_whitespace);
        if tag.get(at) != Some(&b'=') {
            continue;
        }

        at = skip(at + 1, u8::is_ascii_whitespace);
        let value;
        (value, at) = match tag.get(at) {
            Some(quote @ (b'"' | b'\'')) => {
                let from = at + 1;
                let to = from + tag[from..].iter().take_while(|byte| *byte != quote).count();
                ((from, to), to + 1)
            }
            _ => {
                let to = skip(at, |byte| !byte.is_ascii_whitespace() && *byte != b'>');
                ((at, to), to)
            }
        };

        let holds_url = |(key, tags): &(&str, &[&str])| {
            attribute.eq_ignore_ascii_case(key.as_bytes())
                && tags.iter().any(|tag| name.eq_ignore_ascii_case(tag.as_bytes()))
        };
        if URL_ATTRIBUTES.iter().any(holds_url) {
            found.push(value);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::read::MultiGzDecoder as Gunzip;
    use std::io::Read as _;

    fn links() -> LinkRewriter {
        LinkRewriter::new("/proxy", "localhost", "10.0.0.1")
    }

    #[test]
    fn links_change_and_nothing_else() {
        let check = |page: &str, expect: &str| {
            // The output does not depend on chunk boundaries.
            for size in [1, 3, 7, page.len().max(1)] {
                let mut coded = EncodedPage::new("", links()).expect("a coding");
                let mut out = Vec::new();
                for piece in page.as_bytes().chunks(size) {
                    out.extend_from_slice(&coded.take(piece).expect("a piece"));
                }
                out.extend_from_slice(&coded.end().expect("the end"));
                assert_eq!(String::from_utf8_lossy(&out), expect, "{page:?} in pieces of {size}");
            }
        };
        check("<a href=\"/x\">/x</a>", "<a href=\"/proxy/x\">/x</a>");
        check("<A  title='>' HREF = '/x' >", "<A  title='>' HREF = '/proxy/x' >");
        check("<img src=/x alt=/y><a href=y>", "<img src=/proxy/x alt=/y><a href=y>");
        check("<form method=post action=\"/a?b=c&amp;d\"/>", "<form method=post action=\"/proxy/a?b=c&amp;d\"/>");
        check(
            "<!doctype html><!-- <a href=\"/x\"> --><a href='/x'>",
            "<!doctype html><!-- <a href=\"/x\"> --><a href='/proxy/x'>",
        );
        check(
            "<script src='/x.js'>if (a<b) '<a href=\"/x\">'</script><a href='/y'>",
            "<script src='/proxy/x.js'>if (a<b) '<a href=\"/x\">'</script><a href='/proxy/y'>",
        );
        check("1 < 2 <p don't><a href='/x'", "1 < 2 <p don't><a href='/x'");
        check("<img alt=\"\"src=\"/x\">", "<img alt=\"\"src=\"/proxy/x\">");
        check("<a href=><a href=\"/x\">", "<a href=><a href=\"/proxy/x\">");
        check("", "");
    }

    #[test]
    fn a_compressed_page_stays_compressed() {
        let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
        packed.write_all(b"<a href='/x'>").expect("memory");
        let packed = packed.finish().expect("memory");
        let mut coded = EncodedPage::new("gzip", links()).expect("a coding");
        let mut out = Vec::new();
        for piece in packed.chunks(5) {
            out.extend_from_slice(&coded.take(piece).expect("a piece"));
        }
        out.extend_from_slice(&coded.end().expect("the end"));
        let mut page = String::new();
        Gunzip::new(&out[..]).read_to_string(&mut page).expect("gzip");
        assert_eq!(page, "<a href='/proxy/x'>");
        assert!(EncodedPage::new("br", links()).is_none());
    }

    #[test]
    fn unterminated_tag_is_not_buffered_forever() {
        let mut coded = EncodedPage::new("", links()).expect("a coding");
        let long = format!("<a href='{}", "x".repeat(TAG_BYTES_MAX));
        assert_eq!(coded.take(long.as_bytes()).expect("a piece"), long.as_bytes());
    }
}
