//! Seeded fuzz test of the HTTP/1 parsers, with hyper as the oracle.
//!
//! It generates valid messages, damages most of them, and delivers them in pieces. `SKIFF_FUZZ_SECONDS` sets the
//! duration, and `SKIFF_FUZZ_SEED` the first seed.

use super::connection::{Connection, Input};
use super::inbound::Inbound;
use super::{exchange, response};
use crate::request::headers::ClientInfo;
use crate::request::simple::{self, Routable};
use crate::request::upload::Upload;
use crate::routing::routes::ListenPort;
use bytes::{Bytes, BytesMut};
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use percent_encoding::percent_decode;
use skiff_test_support::Random;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};

/// Inserted into messages, and used as bodies. Separated by `|`.
const FRAGMENTS: &[u8] =
    b"\r\n|\n|\r|\0| |\t|:|;|,|\"|<|`|#|%|+|-|0|7|\xff|\xc3\xbc|ffffffffffffffff|18446744073709551616|\
    0\r\n\r\n|content-length: 3\r\n|Transfer-Encoding: chunked\r\n|transfer-encoding: gzip\r\n|connection: close\r\n|\
    host: b\r\n|upgrade: x\r\n|HTTP/1.0|HTTP/1.1 100 Continue\r\n\r\n|GET /?\"<> HTTP/1.1\r\nhost: a\r\n\r\n";
const TARGETS: &[u8] = b"/|/a/b?c=d|/a%20b|/|/?q=up{job=\"a\"}|/<a>`?`<|/\"|/\xc3\xbc?\xfc";
const FIELDS: &[u8] = b"A: 1|empty:|Cookie: \"<\"|Connection: keep-alive|X-Forwarded-For: 1|date:\tx |t: \xfc";

/// Delivers bytes in reads of at most `piece`, and then the end of the stream.
struct Pieces {
    bytes: Bytes,
    piece: usize,
}

impl AsyncRead for Pieces {
    fn poll_read(mut self: Pin<&mut Self>, _: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let length = self.bytes.len().min(self.piece).min(to.remaining());
        to.put_slice(&self.bytes.split_to(length));
        Poll::Ready(Ok(()))
    }
}

fn stream(bytes: &[u8], piece: usize) -> tokio::io::Join<Pieces, tokio::io::Sink> {
    tokio::io::join(Pieces { bytes: Bytes::copy_from_slice(bytes), piece }, tokio::io::sink())
}

fn one_of(random: &mut Random, choices: &'static [u8]) -> &'static [u8] {
    random.choose(&choices.split(|byte| *byte == b'|').collect::<Vec<_>>())
}

/// Appends the fields and the body of a valid message, and returns the body.
fn finish_message(random: &mut Random, wire: &mut Vec<u8>) -> Bytes {
    for _ in 0..random.below(4) {
        wire.extend([one_of(random, FIELDS), b"\r\n"].concat());
    }

    let repeats = if random.one_in(100) { 700 } else { 1 };
    let chunks: Vec<_> = (0..random.below(4)).map(|_| one_of(random, FRAGMENTS).repeat(repeats)).collect();
    let body = chunks.concat();
    if random.one_in(2) {
        wire.extend(format!("Content-Length: {}\r\n\r\n", body.len()).bytes());
        wire.extend(&body);
        return body.into();
    }

    wire.extend(b"transfer-encoding: chunked\r\n\r\n");
    for chunk in chunks {
        let size = format!("{:02X}{}\r\n", chunk.len(), random.choose(&["", "", ";a=\"b\"", " "]));
        wire.extend([size.as_bytes(), &chunk, b"\r\n"].concat());
    }
    wire.extend(one_of(random, b"0\r\n\r\n|0\r\na: <\r\n\r\n"));
    body.into()
}

/// Returns whether the bytes are still intact.
fn damage(random: &mut Random, wire: &mut Vec<u8>) -> bool {
    let edits = random.below(4);
    for _ in 0..edits {
        let mut start = random.index(wire.len());
        if random.one_in(3) {
            start = wire[..start].iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        }

        let end = wire.len().min(start + random.choose(&[0, 0, 0, 1, 1, 2, 30]));
        let new = match random.below(4) {
            0 => Vec::new(),
            1 => vec![random.next_u64() as u8],
            _ => one_of(random, FRAGMENTS).to_vec(),
        };
        wire.splice(start..end, new);
    }
    edits == 0
}

/// The method, the decoded target and the body of each complete request that hyper finds.
async fn requests_of(stream: impl AsyncRead + AsyncWrite + Unpin) -> Vec<(Method, Bytes, Bytes)> {
    let found = Mutex::new(Vec::new());
    let service = hyper::service::service_fn(|request: Request<Incoming>| async {
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        found.lock().push((head.method, percent_decode(head.uri.to_string().as_bytes()).collect(), body));
        Ok::<_, hyper::Error>(Response::new(Empty::<Bytes>::new()))
    });

    // An invalid request ends the list.
    let mut server = hyper::server::conn::http1::Builder::new();
    drop(server.half_close(true).serve_connection(TokioIo::new(stream), service).await);
    found.into_inner()
}

async fn check_requests(random: &mut Random) {
    let mut wire = Vec::new();
    let mut sent = Vec::new();
    for _ in 0..random.between(1, 3) {
        let method = random.pick(&[Method::GET, Method::POST, Method::PUT]).clone();
        let target = one_of(random, TARGETS);
        wire.extend([method.as_str().as_bytes(), b" ", target, b" HTTP/1.1\r\nHost: a\r\n"].concat());
        sent.push((method, percent_decode(target).collect::<Bytes>(), finish_message(random, &mut wire)));
    }
    let is_intact = damage(random, &mut wire);
    let shown = wire.escape_ascii();

    let direct = requests_of(stream(&wire, usize::MAX)).await;
    let pieces = stream(&wire, random.choose(&[1, 3, 50, usize::MAX]));
    let scanned = requests_of(Inbound::new(pieces, Input::new(), Arc::default())).await;
    // hyper serves a request with two framings as its last one, and the scanner rejects it.
    let text = String::from_utf8_lossy(&wire).to_lowercase();
    let has_both = |head: &str| head.contains("\ncontent-length:") && head.contains("\ntransfer-encoding:");
    let required = direct.len().saturating_sub(text.split("\r\n\r\n").any(has_both).into());
    assert!(scanned.starts_with(&direct[..required]), "the scanner changed a valid request: {shown}");
    assert!(!is_intact || scanned == sent, "a valid request was lost: {shown}");

    let entry = ListenPort { port: 80, transport: skiff_routing::Transport::Plain, has_ingresses: true };
    let origin = ClientInfo::new([192, 0, 2, 7].into(), [192, 0, 2, 1].into(), entry);
    let mut output = Vec::new();
    if let Some(simple) = Routable::default().read(&wire, &origin, random.one_in(2), &mut output) {
        let consumed = requests_of(stream(&wire[..simple.length], usize::MAX)).await;
        assert!(consumed.len() == 1 && direct.starts_with(&consumed), "the fast path's framing differs: {shown}");

        let forwarded = requests_of(stream(&output.repeat(2), usize::MAX)).await;
        assert_eq!(forwarded, [consumed.clone(), consumed].concat(), "{shown}");
    }
}

async fn own_response(wire: &[u8], piece: usize) -> Option<(u16, Bytes)> {
    let connection = Connection::new(Box::new(stream(wire, piece)));
    let response = exchange::send(connection, &mut Request::new(Upload::default()), &Arc::default()).await.ok()?;
    Some((response.status().as_u16(), response.collect().await.ok()?.to_bytes()))
}

async fn hyper_response(wire: &[u8]) -> Option<(u16, Bytes)> {
    let (client, mut pod) = tokio::io::duplex(1 << 20);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(client)).await.unwrap();
    let respond = async {
        pod.read_u8().await?;
        pod.write_all(wire).await?;
        pod.shutdown().await
    };
    let receive = async move {
        let response = sender.send_request(Request::new(Empty::<Bytes>::new())).await.ok()?;
        Some((response.status().as_u16(), response.collect().await.ok()?.to_bytes()))
    };
    tokio::join!(receive, respond, connection).0
}

async fn check_response(random: &mut Random) {
    let status = random.choose(&[200, 200, 404, 599, 204, 304]);
    let interim = random.choose(&["", "", "HTTP/1.1 103 Early Hints\r\nlink: a\r\n\r\n"]);
    let mut wire = format!("{interim}HTTP/1.1 {status} Reason\r\n").into_bytes();
    let body = finish_message(random, &mut wire);
    let body = if matches!(status, 204 | 304) { Bytes::new() } else { body };
    let is_intact = damage(random, &mut wire);
    let shown = wire.escape_ascii();

    let own = own_response(&wire, usize::MAX).await;
    assert_eq!(own, own_response(&wire, random.choose(&[1, 2, 3, 50])).await, "the pieces matter: {shown}");
    assert!(!is_intact || own == Some((status, body)), "a valid response was changed: {shown}");
    let Some(own) = own else { return };
    if let Some(oracle) = hyper_response(&wire).await {
        assert_eq!(own, oracle, "{shown}");
    }

    let mut relayed = Vec::new();
    let rewrite = |head: &response::Head<'_>| Ok(simple::write_head(&mut relayed, head, &Method::GET, false, None));
    let is_chunked = response::parse(&mut BytesMut::from(&wire[..]), 0, &Method::GET, rewrite).unwrap().unwrap();
    if is_chunked {
        relayed.extend([format!("{:x}\r\n", own.1.len()).as_bytes(), &own.1, b"\r\n0\r\n\r\n"].concat());
    } else {
        relayed.extend(&own.1);
    }
    assert_eq!(hyper_response(&relayed).await, Some(own), "the fast path's response differs: {shown}");
}

#[tokio::test]
async fn parsers_agree_with_hyper_on_generated_messages() {
    let setting = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let deadline = Instant::now() + Duration::from_secs(setting("SKIFF_FUZZ_SECONDS").unwrap_or(1));
    let first = setting("SKIFF_FUZZ_SEED").unwrap_or(0);

    let mut seed = first;
    let mut failed = Vec::new();
    while (seed < first + 100 || Instant::now() < deadline) && failed.len() < 20 {
        let case = async move {
            let mut random = Random::new(seed);
            check_requests(&mut random).await;
            check_response(&mut random).await;
        };
        let tasks = tokio::task::LocalSet::new();
        let outcome = tokio::time::timeout(Duration::from_secs(120), tasks.run_until(tasks.spawn_local(case))).await;
        if !matches!(outcome, Ok(Ok(()))) {
            failed.push(seed);
        }
        seed += 1;
    }

    println!("{} seeds", seed - first);
    assert!(failed.is_empty(), "repeat with SKIFF_FUZZ_SEED set to one of {failed:?}");
}
