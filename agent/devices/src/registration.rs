//! Device plugin `Register` endpoint, implemented as a minimal HTTP/2 server (RFC 9113).
//!
//! Plugins send the socket path as `:authority`, which the HTTP/2 library rejects as an invalid host name. With a
//! single method to serve, headers need not be parsed.

use crate::pb::RegisterRequest;
use prost::Message;
use std::collections::BTreeMap;
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

const PREFACE_BYTES: usize = 24;
/// Limit per connection: the initial flow-control window, which is never increased. A request is about 100 bytes.
const BYTES_MAX: usize = 65_535;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

/// Serves the connection until it closes, calling `register` for each valid request.
pub async fn serve(socket: UnixStream, register: impl Fn(RegisterRequest)) -> io::Result<()> {
    let (reader, mut writer) = socket.into_split();
    let mut reader = BufReader::new(reader).take(BYTES_MAX as u64);
    writer.write_all(&frame(SETTINGS, 0, 0, &[])).await?;
    reader.read_exact(&mut [0; PREFACE_BYTES]).await?;

    let mut bodies: BTreeMap<u32, Vec<u8>> = BTreeMap::new();
    loop {
        let length_and_type = reader.read_u32().await?;
        let flags = reader.read_u8().await?;
        let stream = reader.read_u32().await?;
        let kind = length_and_type as u8;
        let mut payload = vec![0; BYTES_MAX.min(length_and_type as usize >> 8)];
        reader.read_exact(&mut payload).await?;

        match kind {
            SETTINGS if flags & ACK == 0 => writer.write_all(&frame(SETTINGS, ACK, 0, &[])).await?,
            PING if flags & ACK == 0 => writer.write_all(&frame(PING, ACK, 0, &payload)).await?,
            DATA if flags & END_STREAM == 0 => bodies.entry(stream).or_default().extend(payload),
            DATA => {
                let body = [bodies.remove(&stream).unwrap_or_default(), payload].concat();
                writer.write_all(&response(stream, request(&body).map(&register))).await?;
            }
            _ => {}
        }
    }
}

/// A gRPC message has a five-byte prefix that includes its length.
fn request(body: &[u8]) -> Result<RegisterRequest, &'static str> {
    let request =
        body.get(5..).and_then(|bytes| RegisterRequest::decode(bytes).ok()).ok_or("invalid RegisterRequest")?;

    let is_valid_name = |text: &str, max_len: usize| {
        let has_valid_shape = text.trim_matches(['-', '_', '.']) == text && (1..=max_len).contains(&text.len());
        has_valid_shape && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.".contains(letter))
    };

    let (domain, name) = request.resource_name.split_once('/').unwrap_or_default();
    if request.version != "v1beta1" {
        Err("this node supports only version v1beta1")
    } else if !is_valid_name(domain, 253) || !is_valid_name(name, 63) || domain.ends_with("kubernetes.io") {
        Err("the resource name must be DOMAIN/NAME, with a vendor domain")
    } else if request.endpoint.is_empty() || request.endpoint.contains('/') {
        Err("the endpoint must be the name of a socket in the same directory as kubelet.sock")
    } else {
        Ok(request)
    }
}

fn response(stream: u32, result: Result<(), &str>) -> Vec<u8> {
    // Literal headers without indexing, each under 127 bytes (RFC 7541, 6.2.2).
    let headers = |flags: u8, fields: &[(&str, &str)]| {
        let field = |(name, value): &(&str, &str)| {
            [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
        };
        frame(HEADERS, END_HEADERS | flags, stream, &fields.iter().flat_map(field).collect::<Vec<u8>>())
    };
    let head = headers(0, &[(":status", "200"), ("content-type", "application/grpc")]);
    match result {
        Ok(()) => [head, frame(DATA, 0, stream, &[0; 5]), headers(END_STREAM, &[("grpc-status", "0")])].concat(),
        Err(reason) => [head, headers(END_STREAM, &[("grpc-status", "3"), ("grpc-message", reason)])].concat(),
    }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}
