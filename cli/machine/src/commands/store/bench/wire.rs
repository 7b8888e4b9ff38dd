//! Minimal HTTP/2 client of the load generator. It does as little work per call as possible, because it shares CPUs
//! with the server.
//!
//! It implements only what gRPC needs (RFC 9113). Headers are sent as HPACK table indexes (RFC 7541), and many calls
//! share one write. Response headers are not decoded: gRPC sends a message exactly when a call succeeds, so a response
//! without one is an error. Receive windows are at the protocol maximum.

use anyhow::{Context as _, bail, ensure};
use std::collections::{HashMap, VecDeque};
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER: usize = 9;
const FRAME_BYTES_MAX: usize = 16384;
const WINDOW_MAX: u32 = (1 << 31) - 1;
const INITIAL_WINDOW: u32 = 65_535;
/// A WINDOW_UPDATE is sent after this many received bytes.
const WINDOW_UPDATE_THRESHOLD: u32 = 1 << 29;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const ACK: u8 = 1;
const PADDED: u8 = 8;
/// HPACK static table indexes, and the index of the newest dynamic entry.
const AUTHORITY: u8 = 1;
const POST: u8 = 3;
const PATH: u8 = 4;
const HTTP: u8 = 6;
const CONTENT_TYPE: u8 = 31;
const NEWEST: usize = 62;

/// A non-blocking connection with calls in flight, driven by [`super::pool`].
pub struct Connection {
    stream: TcpStream,
    authority: String,
    out: Vec<u8>,
    input: Vec<u8>,
    next_stream: u32,
    /// The connection's send window in bytes.
    window: i64,
    /// Calls that wait for the window.
    waiting: VecDeque<(&'static str, usize, Vec<u8>)>,
    /// The server's HPACK dynamic table, in insertion order.
    dynamic_table: Vec<(u8, &'static str)>,
    calls: HashMap<u32, Call>,
    received: u32,
    spare_buffers: Vec<Vec<u8>>,
}

/// A call in flight.
struct Call {
    tag: usize,
    /// The response so far, or a stream's incomplete next message.
    body: Vec<u8>,
    streaming: bool,
    received: u32,
}

/// A completed call. The response is `None` if the server returned an error.
pub struct CompletedCall {
    pub tag: usize,
    pub response: Option<Vec<u8>>,
}

impl Connection {
    pub fn new(addr: &str) -> anyhow::Result<Connection> {
        let stream = TcpStream::connect(addr).with_context(|| format!("connecting to {addr}"))?;
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;

        let mut out = PREFACE.to_vec();
        frame(&mut out, 6, SETTINGS, 0, 0);
        // SETTINGS_INITIAL_WINDOW_SIZE
        out.extend_from_slice(&4u16.to_be_bytes());
        out.extend_from_slice(&WINDOW_MAX.to_be_bytes());
        window_update(&mut out, 0, WINDOW_MAX - INITIAL_WINDOW);

        Ok(Connection {
            stream,
            authority: addr.to_owned(),
            out,
            input: Vec::new(),
            next_stream: 1,
            window: i64::from(INITIAL_WINDOW),
            waiting: VecDeque::new(),
            dynamic_table: Vec::new(),
            calls: HashMap::new(),
            received: 0,
            spare_buffers: Vec::new(),
        })
    }

    pub fn fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }

    /// Whether something waits to be written.
    pub fn has_output(&self) -> bool {
        !self.out.is_empty()
    }

    /// Starts a unary call. `tag` is returned with the response.
    pub fn call(&mut self, path: &'static str, tag: usize, message: &[u8]) {
        if self.window < message.len() as i64 + 5 {
            self.waiting.push_back((path, tag, message.to_vec()));
            return;
        }
        let stream = self.begin(path, tag, false);
        self.send_message(stream, message, true);
    }

    /// Opens a bidirectional stream.
    pub fn open(&mut self, path: &'static str, tag: usize) -> u32 {
        self.begin(path, tag, true)
    }

    /// Sends a message on a stream.
    pub fn send_message(&mut self, stream: u32, message: &[u8], is_last: bool) {
        let framed_len = message.len() + 5;
        self.window -= framed_len as i64;
        let flag = |is_final_frame: bool| if is_final_frame && is_last { END_STREAM } else { 0 };

        let first_len = message.len().min(FRAME_BYTES_MAX - 5);
        frame(&mut self.out, first_len + 5, DATA, flag(first_len == message.len()), stream);
        self.out.push(0);
        self.out.extend_from_slice(&(message.len() as u32).to_be_bytes());
        self.out.extend_from_slice(&message[..first_len]);

        let mut rest = &message[first_len..];
        while !rest.is_empty() {
            let (part, remainder) = rest.split_at(rest.len().min(FRAME_BYTES_MAX));
            frame(&mut self.out, part.len(), DATA, flag(remainder.is_empty()), stream);
            self.out.extend_from_slice(part);
            rest = remainder;
        }
    }

    fn begin(&mut self, path: &'static str, tag: usize, streaming: bool) -> u32 {
        let stream = self.next_stream;
        self.next_stream += 2;

        let header_start = self.out.len();
        frame(&mut self.out, 0, HEADERS, END_HEADERS, stream);
        self.out.extend_from_slice(&[0x80 | POST, 0x80 | HTTP]);
        self.field(PATH, path);
        self.field(AUTHORITY, "");
        self.field(CONTENT_TYPE, "application/grpc");
        self.field(0, "trailers");
        let len = (self.out.len() - header_start - FRAME_HEADER) as u32;
        self.out[header_start..header_start + 3].copy_from_slice(&len.to_be_bytes()[1..]);

        let body = self.spare_buffers.pop().unwrap_or_default();
        self.calls.insert(stream, Call { tag, body, streaming, received: 0 });
        stream
    }

    /// Encodes a header field: as a literal the first time, then as an index.
    fn field(&mut self, name: u8, value: &'static str) {
        if let Some(position) = self.dynamic_table.iter().position(|field| *field == (name, value)) {
            self.out.push(0x80 | (NEWEST + self.dynamic_table.len() - 1 - position) as u8);
            return;
        }

        self.dynamic_table.push((name, value));
        self.out.push(0x40 | name);
        let write_string = |out: &mut Vec<u8>, text: &str| {
            out.push(text.len() as u8);
            out.extend_from_slice(text.as_bytes());
        };
        if name == 0 {
            write_string(&mut self.out, "te");
        }
        write_string(&mut self.out, if name == AUTHORITY { &self.authority } else { value });
    }

    /// Writes as much output as the socket accepts.
    pub fn flush(&mut self) -> anyhow::Result<()> {
        let mut written = 0;
        while written < self.out.len() {
            match self.stream.write(&self.out[written..]) {
                Ok(count) => written += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error).context("sending to the server"),
            }
        }

        self.out.drain(..written);
        Ok(())
    }

    /// Reads once. Completed calls go to `completed`, and stream messages to `on_message`.
    pub fn receive(
        &mut self,
        scratch: &mut [u8],
        completed: &mut Vec<CompletedCall>,
        on_message: &mut dyn FnMut(usize, &[u8]),
    ) -> anyhow::Result<()> {
        let read = match self.stream.read(scratch) {
            Ok(0) => bail!("the server closed the connection"),
            Ok(count) => count,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => return Ok(()),
            Err(error) => return Err(error).context("reading from the server"),
        };

        let mut buffered = std::mem::take(&mut self.input);
        let consumed = if buffered.is_empty() {
            let consumed = self.frames(&scratch[..read], completed, on_message)?;
            buffered.extend_from_slice(&scratch[consumed..read]);
            0
        } else {
            buffered.extend_from_slice(&scratch[..read]);
            self.frames(&buffered, completed, on_message)?
        };
        buffered.drain(..consumed);
        self.input = buffered;

        if self.received >= WINDOW_UPDATE_THRESHOLD {
            window_update(&mut self.out, 0, self.received);
            self.received = 0;
        }
        Ok(())
    }

    /// Processes complete frames and returns the bytes consumed.
    fn frames(
        &mut self,
        input: &[u8],
        completed: &mut Vec<CompletedCall>,
        message: &mut dyn FnMut(usize, &[u8]),
    ) -> anyhow::Result<usize> {
        let mut offset = 0;
        while let Some(header) = input.get(offset..offset + FRAME_HEADER) {
            let len = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
            let kind = header[3];
            let flags = header[4];
            let stream = u32::from_be_bytes([header[5], header[6], header[7], header[8]]) & WINDOW_MAX;
            let Some(payload) = input.get(offset + FRAME_HEADER..offset + FRAME_HEADER + len) else { break };
            offset += FRAME_HEADER + len;

            match kind {
                DATA => self.data(stream, flags, payload, message)?,
                HEADERS if flags & END_STREAM != 0 => self.finish_call(stream, completed),
                RST_STREAM => bail!("the server reset a call"),
                GOAWAY => bail!("the server is closing the connection"),
                SETTINGS if flags & ACK == 0 => frame(&mut self.out, 0, SETTINGS, ACK, 0),
                PING if flags & ACK == 0 => {
                    frame(&mut self.out, payload.len(), PING, ACK, 0);
                    self.out.extend_from_slice(payload);
                }
                WINDOW_UPDATE if stream == 0 => {
                    let increment = payload.first_chunk::<4>().context("a WINDOW_UPDATE without its number")?;
                    self.window += i64::from(u32::from_be_bytes(*increment));
                    while self.waiting.front().is_some_and(|(_, _, message)| self.window >= message.len() as i64 + 5) {
                        if let Some((path, tag, message)) = self.waiting.pop_front() {
                            self.call(path, tag, &message);
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(offset)
    }

    fn data(
        &mut self,
        stream: u32,
        flags: u8,
        payload: &[u8],
        on_message: &mut dyn FnMut(usize, &[u8]),
    ) -> anyhow::Result<()> {
        ensure!(flags & PADDED == 0, "the server pads its responses, which this client does not support");
        self.received += payload.len() as u32;
        let Some(call) = self.calls.get_mut(&stream) else { return Ok(()) };
        if !call.streaming {
            call.body.extend_from_slice(payload);
            return Ok(());
        }

        call.received += payload.len() as u32;
        if call.received >= WINDOW_UPDATE_THRESHOLD {
            window_update(&mut self.out, stream, call.received);
            call.received = 0;
        }

        if call.body.is_empty() {
            let consumed = messages(payload, call.tag, on_message);
            call.body.extend_from_slice(&payload[consumed..]);
        } else {
            call.body.extend_from_slice(payload);
            let consumed = messages(&call.body, call.tag, on_message);
            call.body.drain(..consumed);
        }
        Ok(())
    }

    fn finish_call(&mut self, stream: u32, completed: &mut Vec<CompletedCall>) {
        let Some(mut call) = self.calls.remove(&stream) else { return };
        let response = match call.body.len() {
            0..5 => None,
            _ => {
                call.body.drain(..5);
                Some(call.body)
            }
        };
        completed.push(CompletedCall { tag: call.tag, response });
    }

    /// Cancels a stream.
    pub fn cancel(&mut self, stream: u32) {
        self.calls.remove(&stream);
        frame(&mut self.out, 4, RST_STREAM, 0, stream);
        // CANCEL
        self.out.extend_from_slice(&8u32.to_be_bytes());
    }

    /// Returns a response buffer for reuse.
    pub fn recycle(&mut self, mut body: Vec<u8>) {
        body.clear();
        self.spare_buffers.push(body);
    }
}

/// Passes each complete gRPC message to `on_message` and returns the bytes consumed.
fn messages(input: &[u8], tag: usize, on_message: &mut dyn FnMut(usize, &[u8])) -> usize {
    let mut offset = 0;
    while let Some([_, a, b, c, d]) = input.get(offset..offset + 5) {
        let len = u32::from_be_bytes([*a, *b, *c, *d]) as usize;
        let Some(body) = input.get(offset + 5..offset + 5 + len) else { break };
        on_message(tag, body);
        offset += 5 + len;
    }
    offset
}

fn frame(out: &mut Vec<u8>, len: usize, kind: u8, flags: u8, stream: u32) {
    out.extend_from_slice(&(len as u32).to_be_bytes()[1..]);
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
}

fn window_update(out: &mut Vec<u8>, stream: u32, increment: u32) {
    frame(out, 4, WINDOW_UPDATE, 0, stream);
    out.extend_from_slice(&increment.to_be_bytes());
}
