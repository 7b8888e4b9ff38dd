//! Sends messages over streams of bytes. A frame has two lengths of four bytes, a message as JSON, and data.

use crate::messages::{Event, Message};
use bytes::Bytes;
use futures_util::{Stream, stream};
use std::io::{self, Read, Write};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::mpsc;

const HEAD_BYTES: usize = 8;
/// A server parses every message, and holds the data of the first frame during the whole build.
const MESSAGE_BYTES_MAX: usize = 256 << 10;
pub const DATA_BYTES_MAX: usize = 5 << 20;
/// The size of the parts of a stream.
const PART_BYTES: usize = 128 << 10;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
const SILENCE_MAX: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub struct Frame {
    pub message: Message,
    pub data: Bytes,
    /// All of it, as it was received.
    pub encoded: Bytes,
}

/// Returns the lengths of the message and of the data.
fn lengths(head: [u8; HEAD_BYTES]) -> io::Result<(usize, usize)> {
    let both = u64::from_be_bytes(head);
    let message = (both >> 32) as usize;
    let data = both as u32 as usize;
    if message > MESSAGE_BYTES_MAX || data > DATA_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a message of the build is too large"));
    }
    Ok((message, data))
}

/// Has room for a part of a stream. A longer frame gets its memory only as its bytes arrive.
fn buffer(head: [u8; HEAD_BYTES], (message, data): (usize, usize)) -> Vec<u8> {
    let mut buffer = Vec::with_capacity(HEAD_BYTES + message + data.min(PART_BYTES));
    buffer.extend(head);
    buffer
}

pub fn encode(message: &Message, data: &[u8]) -> io::Result<Bytes> {
    let json = serde_json::to_vec(message)?;
    let head = ((json.len() as u64) << 32 | data.len() as u64).to_be_bytes();
    lengths(head)?;
    Ok([&head[..], &json, data].concat().into())
}

impl Frame {
    fn decode(encoded: Bytes, (message, data): (usize, usize)) -> io::Result<Frame> {
        let data_start = HEAD_BYTES + message;
        if encoded.len() < data_start + data {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        let message = serde_json::from_slice(&encoded[HEAD_BYTES..data_start])?;
        Ok(Frame { message, data: encoded.slice(data_start..), encoded })
    }

    pub fn read_blocking(input: &mut dyn Read) -> io::Result<Frame> {
        let mut head = [0; HEAD_BYTES];
        input.read_exact(&mut head)?;
        let lengths = lengths(head)?;

        let mut encoded = buffer(head, lengths);
        input.take((lengths.0 + lengths.1) as u64).read_to_end(&mut encoded)?;
        Frame::decode(encoded.into(), lengths)
    }

    pub async fn read(input: &mut (dyn AsyncRead + Send + Unpin)) -> io::Result<Frame> {
        let mut head = [0; HEAD_BYTES];
        input.read_exact(&mut head).await?;
        let lengths = lengths(head)?;

        let mut encoded = buffer(head, lengths);
        input.take((lengths.0 + lengths.1) as u64).read_to_end(&mut encoded).await?;
        Frame::decode(encoded.into(), lengths)
    }

    /// The bytes of a [`Message::Data`].
    pub fn part(&self) -> io::Result<Bytes> {
        let Message::Data { is_compressed: true } = self.message else { return Ok(self.data.clone()) };

        let mut part = Vec::new();
        Read::take(flate2::bufread::DeflateDecoder::new(&self.data[..]), PART_BYTES as u64).read_to_end(&mut part)?;
        Ok(part.into())
    }
}

/// The frames from another machine.
pub struct Receiver(stream::BoxStream<'static, io::Result<Frame>>);

impl Receiver {
    pub fn new(input: Box<dyn AsyncRead + Send + Unpin>) -> Receiver {
        let frames = stream::unfold(input, |mut input| async { Some((Frame::read(&mut input).await, input)) });
        Receiver(Box::pin(frames))
    }

    /// Fails once the other end has left or gone silent. Cancelling it loses nothing.
    pub async fn receive(&mut self) -> io::Result<Frame> {
        loop {
            let next = tokio::time::timeout(SILENCE_MAX, futures_util::StreamExt::next(&mut self.0)).await;
            let next = next.map_err(|_| io::Error::other(format!("it was silent for {} s", SILENCE_MAX.as_secs())))?;
            let frame = next.ok_or(io::ErrorKind::UnexpectedEof)??;
            if !matches!(frame.message, Message::Heartbeat) {
                return Ok(frame);
            }
        }
    }

    /// Waits briefly for the other end to leave. Closing a connection with unread data may discard the last message.
    pub async fn linger(mut self) {
        tokio::select! {
            () = async { while self.receive().await.is_ok() {} } => {}
            () = tokio::time::sleep(HEARTBEAT_INTERVAL) => {}
        }
    }
}

/// The frames for another machine.
#[derive(Clone)]
pub struct Sender(mpsc::Sender<Bytes>);

/// Returns a sender, and the body that carries its frames, with heartbeats in the pauses.
pub fn channel() -> (Sender, impl Stream<Item = io::Result<Bytes>> + Send) {
    let (sender, receiver) = mpsc::channel(2);
    let body = stream::unfold(receiver, |mut receiver| async {
        let frame = match tokio::time::timeout(HEARTBEAT_INTERVAL, receiver.recv()).await {
            Ok(frame) => Ok(frame?),
            Err(_) => encode(&Message::Heartbeat, &[]),
        };
        Some((frame, receiver))
    });
    (Sender(sender), body)
}

impl Sender {
    pub async fn send(&self, message: Message) -> io::Result<()> {
        self.forward(encode(&message, &[])?).await
    }

    pub async fn report(&self, event: Event) -> io::Result<()> {
        self.send(Message::Progress { event }).await
    }

    pub async fn forward(&self, encoded: Bytes) -> io::Result<()> {
        self.0.send(encoded).await.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    pub fn send_blocking(&self, message: &Message, data: &[u8]) -> io::Result<()> {
        self.0.blocking_send(encode(message, data)?).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    /// Completes when the connection has ended.
    pub async fn closed(&self) {
        self.0.closed().await;
    }
}

/// Sends what is written to it as a stream of [`Message::Data`].
pub struct StreamWriter<'a> {
    send: &'a dyn Fn(&Message, &[u8]) -> io::Result<()>,
    pending: Vec<u8>,
    sent_bytes: usize,
    /// The time for which the connection has held it up.
    waited: Duration,
}

impl<'a> StreamWriter<'a> {
    pub fn new(send: &'a dyn Fn(&Message, &[u8]) -> io::Result<()>) -> Self {
        StreamWriter { send, pending: Vec::new(), sent_bytes: 0, waited: Duration::ZERO }
    }

    pub fn finish(mut self) -> io::Result<()> {
        self.flush()?;
        (self.send)(&Message::End, &[])
    }
}

/// Whether compression would cost more time than it saves. The first bytes only fill buffers, and tell nothing.
fn is_link_fast(sent_bytes: usize, waited: Duration) -> bool {
    const BYTES_PER_SECOND_MIN: f64 = 40e6;
    sent_bytes > 8 * PART_BYTES && sent_bytes as f64 > waited.as_secs_f64() * BYTES_PER_SECOND_MIN
}

fn deflate(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = flate2::write::DeflateEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes)?;
    encoder.finish()
}

impl Write for StreamWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(PART_BYTES - self.pending.len());
        self.pending.extend_from_slice(&bytes[..count]);
        if self.pending.len() == PART_BYTES {
            self.flush()?;
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.pending.is_empty() {
            return Ok(());
        }

        // A sample saves the time of compressing archives and pictures again.
        let sample = &self.pending[..self.pending.len().min(4096)];
        let is_compressed =
            !is_link_fast(self.sent_bytes, self.waited) && deflate(sample)?.len() < sample.len() * 9 / 10;
        let part = if is_compressed { &deflate(&self.pending)? } else { &self.pending };

        let begun = Instant::now();
        (self.send)(&Message::Data { is_compressed }, part)?;
        self.waited += begun.elapsed();
        self.sent_bytes += part.len();

        self.pending.clear();
        Ok(())
    }
}

/// Reads a stream of [`Message::Data`] up to its end.
pub struct StreamReader<F> {
    receive: F,
    /// `None` after the end.
    part: Option<Bytes>,
}

impl<F> StreamReader<F> {
    pub fn new(receive: F) -> Self {
        StreamReader { receive, part: Some(Bytes::new()) }
    }
}

impl<F: FnMut() -> io::Result<Frame>> Read for StreamReader<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.part.as_ref().is_some_and(Bytes::is_empty) {
            let frame = (self.receive)()?;
            self.part = match frame.message {
                Message::Data { .. } => Some(frame.part()?),
                Message::End => None,
                other => return Err(unexpected(other)),
            };
        }

        let Some(part) = &mut self.part else { return Ok(0) };
        let count = part.len().min(buffer.len());
        buffer[..count].copy_from_slice(&part.split_to(count));
        Ok(count)
    }
}

/// The error for a response other than the expected one.
pub fn unexpected(message: Message) -> io::Error {
    match message {
        Message::Failed { reason } => io::Error::other(reason),
        _ => io::Error::other("the build got an unexpected message; use a client of the cluster's release"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_arrives_whole_or_fails() {
        let mut random = skiff_test_support::Random::new(1);
        let mut content = vec![b'a'; 3 * PART_BYTES];
        content.extend((0..PART_BYTES + 5).map(|_| random.next_u64() as u8));

        let wire = std::cell::RefCell::new(Vec::new());
        let send = |message: &Message, data: &[u8]| wire.borrow_mut().write_all(&encode(message, data)?);
        let mut writer = StreamWriter::new(&send);
        writer.write_all(&content).unwrap();
        writer.finish().unwrap();

        let read = |mut wire: &[u8]| {
            let mut received = Vec::new();
            StreamReader::new(|| Frame::read_blocking(&mut wire)).read_to_end(&mut received).map(|_| received)
        };
        let wire = wire.into_inner();
        assert!(wire.len() < 2 * PART_BYTES);
        assert_eq!(read(&wire).unwrap(), content);
        assert!(read(&wire[..wire.len() - 1]).is_err());
        assert!(read(&[0xff; 8]).unwrap_err().to_string().contains("too large"));
    }
}
