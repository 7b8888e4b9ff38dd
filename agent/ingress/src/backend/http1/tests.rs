//! Framing tables for the HTTP/1.1 client. Each response is read at once, and in pieces down to single bytes.

use super::connection::{Connection, IdleConnections};
use super::exchange::send;
use super::request::{Encoder, encode_head, upload};
use crate::request::upload::Upload;
use bytes::Bytes;
use http::{HeaderMap, Request};
use http_body_util::BodyExt as _;
use hyper::body::{Body, Frame, SizeHint};
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, ReadBuf};

/// A pod that sends at most `piece` bytes for each read. A final `$` closes the connection.
struct Script {
    bytes: Bytes,
    piece: usize,
}

impl AsyncRead for Script {
    fn poll_read(mut self: Pin<&mut Self>, _: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<std::io::Result<()>> {
        if self.bytes.is_empty() {
            return Poll::Pending;
        }
        let length = self.bytes.strip_suffix(b"$").unwrap_or(&self.bytes).len().min(self.piece).min(to.remaining());
        to.put_slice(&self.bytes.split_to(length));
        Poll::Ready(Ok(()))
    }
}

fn fields(headers: &HeaderMap) -> String {
    headers.iter().map(|(name, value)| format!("{name}={} ", value.to_str().unwrap())).collect()
}

/// `STATUS HEADERS [BODY] TRAILERS reused|closed`, or the error.
async fn outcome(method: &str, response: &str, piece: usize) -> Result<String, String> {
    let script = Script { bytes: response.replace('|', "\r\n").into(), piece };
    let connection = Connection::new(Box::new(tokio::io::join(script, tokio::io::sink())));
    let idle = Arc::new(IdleConnections::default());
    let mut request = Request::builder().method(method).body(Upload::default()).unwrap();

    let (head, body) = send(connection, &mut request, &idle).await.map_err(|error| error.to_string())?.into_parts();
    let body = body.collect().await.map_err(|error| error.to_string())?;
    let trailers = body.trailers().map(fields).unwrap_or_default();
    let data = body.to_bytes();
    let end = if idle.take(None).is_some() { "reused" } else { "closed" };

    Ok(format!("{} {}[{}] {trailers}{end}", head.status.as_u16(), fields(&head.headers), data.escape_ascii()))
}

/// `|` stands for CRLF. An expected error is a part of its message.
async fn check(method: &str, response: &str, expected: Result<&str, &str>) {
    let pieces = if response.len() < 1000 { &[1, 2, 3, 7, usize::MAX][..] } else { &[5000, usize::MAX] };
    for piece in pieces {
        let found = tokio::time::timeout(std::time::Duration::from_secs(30), outcome(method, response, *piece)).await;
        let found = found.unwrap_or(Err("it waits for more".into()));

        let is_expected = expected.map_or_else(
            |part| found.as_ref().is_err_and(|error| error.contains(part)),
            |outcome_text| found.as_deref() == Ok(outcome_text),
        );
        assert!(is_expected, "{response:.200} in pieces of {piece}: {found:?}, not {expected:?}");
    }
}

#[tokio::test]
async fn content_length_must_be_one_number() {
    let two = Ok("200 content-length=2 [hi] reused");
    for (value, expected) in [("2", two), ("2, 2", two), ("2|content-length: 2", two)] {
        check("GET", &format!("HTTP/1.1 200 OK|Content-Length: {value}||hi"), expected).await;
    }

    for value in
        ["2, 3", "2|content-length: 3", "3, 2, 2", "x, 2", "+2", "-2", "0x2", "2 2", "", "18446744073709551616"]
    {
        check("GET", &format!("HTTP/1.1 200 OK|content-length: {value}||hi"), Err("invalid Content-Length")).await;
    }

    check("GET", "HTTP/1.1 200 OK|content-length: 3||hi$", Err("closed before the end")).await;
}

#[tokio::test]
async fn chunks_are_decoded_strictly() {
    let table = [
        ("0||", Ok("200 [] reused")),
        ("2|hi|00A|0123456789|0||", Ok("200 [hi0123456789] reused")),
        ("2 ;a=b|hi|0;c||", Ok("200 [hi] reused")),
        ("2|hi|0|a: 1|b: 2|a: 3||", Ok("200 [hi] a=1 a=3 b=2 reused")),
        ("0||HTTP/1.1 200 OK||", Ok("200 [] closed")),
        ("2|hit|0||", Err("longer than its size")),
        ("2|hi\n0||", Err("longer than its size")),
        ("2|hi|$", Err("closed before the end")),
        ("2|hi|0|$", Err("closed before the end")),
        ("0|a 1||", Err("invalid trailers")),
        ("0|a: 1\n\nb: 2||", Err("invalid trailers")),
        (&format!("2;{}", "x".repeat(17 << 10)), Err("too long")),
        (&format!("0|a: {}", "x".repeat(17 << 10)), Err("too long")),
    ];
    let sizes = ["|", "2\n", "2;a\n", "2;\ra|", " 2|", "+2|", "0x2|", "2 2|", "g|", "10000000000000002|"];

    for (body, expected) in table.into_iter().chain(sizes.map(|size| (size, Err("invalid chunk size")))) {
        check("GET", &format!("HTTP/1.1 200 OK|Transfer-Encoding: Chunked||{body}"), expected).await;
    }
}

#[tokio::test]
async fn transfer_encoding_overrides_content_length() {
    for (response, expected) in [
        ("1 200 OK|content-length: 1|transfer-encoding: chunked||2|hi|0||", Ok("200 [hi] closed")),
        ("1 200 OK|transfer-encoding: chunked|content-length: 1||2|hi|0||", Ok("200 [hi] closed")),
        ("1 200 OK|transfer-encoding: gzip, chunked||2|hi|0||", Ok("200 [hi] reused")),
        ("1 200 OK|transfer-encoding: chunked|transfer-encoding: gzip||hi$", Ok("200 [hi] closed")),
        ("1 200 OK|transfer-encoding: xchunked|content-length: 1||hi$", Ok("200 [hi] closed")),
        ("0 200 OK|transfer-encoding: chunked||0||", Err("HTTP/1.0")),
    ] {
        check("GET", &format!("HTTP/1.{response}"), expected).await;
    }
}

#[tokio::test]
async fn some_responses_have_no_body() {
    for (method, response, expected) in [
        ("HEAD", "200 OK|content-length: 5||", "200 content-length=5 [] reused"),
        ("HEAD", "200 OK|transfer-encoding: chunked||", "200 [] reused"),
        ("HEAD", "200 OK|content-length: 2||hi", "200 content-length=2 [] closed"),
        ("GET", "204 No Content||", "204 [] reused"),
        ("GET", "304 Not Modified|content-length: 5||", "304 content-length=5 [] reused"),
        ("GET", "100 Continue||HTTP/1.1 103 Early Hints|link: x||HTTP/1.1 204||", "204 [] reused"),
        ("GET", "101 Switching Protocols||", "101 [] closed"),
        ("CONNECT", "200 OK||", "200 [] closed"),
    ] {
        check(method, &format!("HTTP/1.1 {response}"), Ok(expected)).await;
    }
}

#[tokio::test]
async fn only_a_persistent_and_quiet_connection_is_reused() {
    for (response, expected) in [
        ("1 200 OK||until the end$", "200 [until the end] closed"),
        ("1 200 OK|content-length: 2||hi$", "200 content-length=2 [hi] closed"),
        ("1 200 OK|content-length: 2||hiHTTP/1.1 200 OK||", "200 content-length=2 [hi] closed"),
        ("1 204 |connection: a, Close|connection: keep-alive||", "204 connection=a, Close [] closed"),
        ("1 204 Custom\nempty:\n\n", "204 empty= [] reused"),
        ("0 204 ||", "204 [] closed"),
        ("0 204 |Connection: Keep-Alive||", "204 [] reused"),
        ("1 204 |Keep-Alive: timeout=5||", "204 keep-alive=timeout=5 [] reused"),
        ("1 204 |Keep-Alive: max=9, timeout=0||", "204 keep-alive=max=9, timeout=0 [] closed"),
    ] {
        check("GET", &format!("HTTP/1.{response}"), Ok(expected)).await;
    }
}

#[tokio::test]
async fn malformed_heads_are_errors() {
    for (response, expected) in [
        ("$", "closed before the response"),
        ("HTTP/1.1 100 Continue||HTTP/1.1 200 OK|$", "closed before the response"),
        ("SSH-2.0||", "version"),
        ("HTTP/1.1 099 Low||", "status"),
        ("HTTP/1.1 200 OK|content-length : 0||", "header name"),
        ("HTTP/1.1 200 OK|a: 1| folded||", "header name"),
        (&format!("HTTP/1.1 200 OK|{}|", "a: 1|".repeat(101)), "too many headers"),
        (&format!("HTTP/1.1 200 OK|a: {}", "x".repeat(409 << 10)), "too long"),
    ] {
        check("GET", response, Err(expected)).await;
    }
}

/// A request body, with its length if that is known.
struct Frames(VecDeque<Frame<Bytes>>, Option<u64>);

impl Body for Frames {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        Poll::Ready(self.0.pop_front().map(Ok))
    }

    fn size_hint(&self) -> SizeHint {
        self.1.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

#[tokio::test]
async fn request_framing_follows_the_body() {
    let map = |lines: &str| -> HeaderMap {
        let pairs = lines.split('|').filter_map(|line| line.split_once(": "));
        pairs
            .map(|(name, value)| {
                (name.parse::<http::HeaderName>().unwrap(), value.parse::<http::HeaderValue>().unwrap())
            })
            .collect()
    };
    let announced = "trailer: a, host";
    let trailers = "a: 1|b: 2|host: x";

    for (method, headers, length, frames, expected) in [
        ("GET", "a: 1", Some(0), &[][..], "a: 1||"),
        ("PUT", "content-length: 9", Some(0), &[], "content-length: 0||"),
        ("PUT", "content-length: 1|transfer-encoding: chunked", Some(3), &["a", "bc"], "content-length: 3||abc"),
        ("PUT", "content-length: 2", None, &["ab"], "content-length: 2||ab"),
        ("PUT", "content-length: 2", None, &["a", "bc"], "content-length: 2||a failed"),
        ("PUT", "content-length: 2", None, &["a"], "content-length: 2||a failed"),
        ("PUT", "", None, &["0123456789", "", "a"], "transfer-encoding: chunked||a|0123456789|1|a|0||"),
        ("PUT", announced, None, &[trailers], "trailer: a, host|transfer-encoding: chunked||0|a: 1||"),
        ("GET", "", None, &["a"], "connection: close|transfer-encoding: chunked||1|a|0||"),
    ] {
        let frame = |text: &&'static str| {
            if text.contains(':') { Frame::trailers(map(text)) } else { Frame::data(Bytes::from(*text)) }
        };
        let body = Frames(frames.iter().map(frame).collect(), length);
        let mut request = Request::builder().method(method).uri("/p?q").body(body).unwrap();
        *request.headers_mut() = map(headers);

        let mut sent = Vec::new();
        let (encoder, _) = encode_head(&request, &mut sent);
        if encoder != Encoder::Length(0) {
            let head = std::mem::take(&mut sent);
            if upload(&mut sent, head, request.into_body(), encoder).await.is_err() {
                sent.extend(b" failed");
            }
        }

        assert_eq!(String::from_utf8(sent).unwrap().replace("\r\n", "|"), format!("{method} /p?q HTTP/1.1|{expected}"));
    }
}
