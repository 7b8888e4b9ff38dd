//! Writes an HTTP/1.1 request. The framing headers are derived from the body, so a pod always finds the end of the
//! request where the proxy does.

use super::decoder::number;
use super::response::list;
use bytes::{Buf as _, Bytes};
use http::header::{CONNECTION, CONTENT_LENGTH, TRAILER, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request};
use hyper::body::Body;
use std::future::poll_fn;
use std::io::{self, Write as _};
use std::pin::Pin;
use std::task::Poll;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};

/// Fields that a recipient needs before the body (RFC 9110, section 6.5.1).
const NEVER_TRAILERS: [&str; 12] = [
    "authorization",
    "cache-control",
    "content-encoding",
    "content-length",
    "content-range",
    "content-type",
    "host",
    "max-forwards",
    "set-cookie",
    "te",
    "trailer",
    "transfer-encoding",
];

/// The framing of a request body.
#[derive(PartialEq)]
pub enum Encoder {
    Length(u64),
    /// With the trailers that the head announced.
    Chunked(Vec<HeaderName>),
}

/// The reason that a request was not sent completely.
pub enum UploadError {
    /// The body failed, so the pod would wait forever for the rest.
    Body(io::Error),
    /// The pod stopped reading. It may have responded first.
    Write,
}

fn write_field(output: &mut Vec<u8>, name: &HeaderName, value: &HeaderValue) {
    output.extend_from_slice(name.as_str().as_bytes());
    output.extend_from_slice(b": ");
    output.extend_from_slice(value.as_bytes());
    output.extend_from_slice(b"\r\n");
}

/// Appends the head to `output`. Also returns whether the request allows the connection to be reused.
pub fn encode_head(request: &Request<impl Body>, output: &mut Vec<u8>) -> (Encoder, bool) {
    let uri = request.uri();
    let body = request.body();
    let [separator, query] = uri.query().map_or([""; 2], |query| ["?", query]);
    for part in [request.method().as_str(), " ", uri.path(), separator, query, " HTTP/1.1\r\n"] {
        output.extend_from_slice(part.as_bytes());
    }

    let mut declared_length = None;
    let mut is_reusable = true;
    for (name, value) in request.headers() {
        if name == CONTENT_LENGTH {
            declared_length = number(value.as_bytes(), 10);
        } else if name != TRANSFER_ENCODING {
            is_reusable &=
                name != CONNECTION || !list(value.as_bytes()).any(|option| option.eq_ignore_ascii_case(b"close"));
            write_field(output, name, value);
        }
    }

    let length = if body.is_end_stream() { Some(0) } else { body.size_hint().exact().or(declared_length) };
    let encoder = match length {
        Some(length) => Encoder::Length(length),
        None => Encoder::Chunked(announced_trailers(request.headers())),
    };
    // Some servers ignore the body of these, and would read its chunks as the next request.
    if matches!(encoder, Encoder::Chunked(_)) && matches!(*request.method(), Method::GET | Method::HEAD) {
        output.extend_from_slice(b"connection: close\r\n");
        is_reusable = false;
    }

    match encoder {
        Encoder::Length(0) if declared_length.is_none() => {}
        Encoder::Length(length) => {
            let _ = write!(output, "content-length: {length}\r\n");
        }
        Encoder::Chunked(_) => output.extend_from_slice(b"transfer-encoding: chunked\r\n"),
    }
    output.extend_from_slice(b"\r\n");
    (encoder, is_reusable)
}

fn announced_trailers(headers: &HeaderMap) -> Vec<HeaderName> {
    let names = headers.get_all(TRAILER).iter().flat_map(|value| list(value.as_bytes()));
    names.flat_map(HeaderName::from_bytes).filter(|name| !NEVER_TRAILERS.contains(&name.as_str())).collect()
}

async fn write(
    writer: &mut (impl AsyncWrite + Unpin),
    output: &mut Vec<u8>,
    rest: [&[u8]; 2],
) -> Result<(), UploadError> {
    writer.write_all_buf(&mut output.as_slice().chain(rest[0]).chain(rest[1])).await.map_err(|_| UploadError::Write)?;
    output.clear();
    writer.flush().await.map_err(|_| UploadError::Write)
}

/// Writes the head in `output`, then the body. Data that is already there shares a write with the head.
pub async fn upload<B>(
    writer: &mut (impl AsyncWrite + Unpin),
    mut output: Vec<u8>,
    mut body: B,
    mut encoder: Encoder,
) -> Result<(), UploadError>
where
    B: Body<Data = Bytes, Error = Box<dyn std::error::Error + Send + Sync>> + Unpin,
{
    let body_error = |reason| UploadError::Body(io::Error::other(reason));

    let mut trailers = HeaderMap::new();
    while encoder != Encoder::Length(0) {
        let frame = match poll_fn(|cx| Poll::Ready(Pin::new(&mut body).poll_frame(cx))).await {
            Poll::Ready(frame) => frame,
            Poll::Pending => {
                write(writer, &mut output, [&[]; 2]).await?;
                poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await
            }
        };

        let Some(frame) = frame.transpose().map_err(body_error)? else { break };
        match (frame.into_data(), &mut encoder) {
            (Ok(data), _) if data.is_empty() => {}
            (Ok(data), Encoder::Length(remaining)) => {
                let too_long = || body_error("the request body exceeds its Content-Length".into());
                *remaining = remaining.checked_sub(data.len() as u64).ok_or_else(too_long)?;
                write(writer, &mut output, [&data, &[]]).await?;
            }
            (Ok(data), Encoder::Chunked(_)) => {
                let _ = write!(output, "{:x}\r\n", data.len());
                write(writer, &mut output, [&data, b"\r\n"]).await?;
            }
            (Err(last_frame), _) => {
                trailers = last_frame.into_trailers().unwrap_or_default();
                break;
            }
        }
    }

    match encoder {
        Encoder::Length(0) => Ok(()),
        Encoder::Length(_) => Err(body_error("the request body is shorter than its Content-Length".into())),
        Encoder::Chunked(announced) => {
            output.extend_from_slice(b"0\r\n");
            for (name, value) in trailers.iter().filter(|(name, _)| announced.contains(name)) {
                write_field(&mut output, name, value);
            }
            write(writer, &mut output, [b"\r\n", &[]]).await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::upload::Upload;
    use skiff_test_support::assert_rests;
    use std::task::Context;

    struct Stalled;

    impl Body for Stalled {
        type Data = Bytes;
        type Error = <Upload as Body>::Error;

        fn poll_frame(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<hyper::body::Frame<Bytes>, Self::Error>>> {
            Poll::Pending
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_upload_sends_its_head_and_rests_until_the_body_arrives() {
        let mut sent = Vec::new();

        assert_rests(upload(&mut sent, b"head".to_vec(), Stalled, Encoder::Length(9))).await;

        assert_eq!(sent, b"head");
    }
}
