//! A SPDY/3.1 session with a reader task and a writer task. [`Session::accept`] returns the streams that the client
//! opens.
//!
//! Kubernetes clients do not use SPDY flow control, so neither does this server. A slow stream blocks the connection,
//! and TCP applies the backpressure.

use super::frame::{self, Frame, FrameError, HEAD_BYTES, Head};
use super::headers::{Deflater, Headers, Inflater};
use bytes::Bytes;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_util::task::AbortOnDropHandle;

/// Chunks buffered per stream, and frames buffered for writing.
const QUEUE: usize = 8;
/// Data frames are split into chunks of at most this size.
const CHUNK_BYTES_MAX: usize = 32 << 10;
/// Streams that may be open at the same time on one connection.
const STREAMS_MAX: usize = 1024;
/// Maximum buffered bytes across all streams. At this limit, reading from the connection pauses.
const BUFFERED_BYTES_MAX: usize = 384 << 10;
/// The memory that a stream's headers may take. Kubernetes clients send three short ones.
const HEADERS_BYTES_MAX: usize = 1024;
/// Minimum accounted size of a chunk, to cover its queue overhead.
const CHUNK_BYTES_MIN: usize = 256;
/// How long a client may take to close its half when ours is done.
pub const CLOSE_WAIT_MAX: Duration = Duration::from_secs(60);
/// RST_STREAM status: the stream exceeds a limit.
const REFUSED: u32 = 3;
/// RST_STREAM status: the stream is no longer needed.
const CANCEL: u32 = 5;

#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("the connection is closing")]
    Closed,
}

/// An event on a stream. The queue closes when the client half-closes.
#[derive(Clone, Debug, PartialEq)]
pub enum Incoming {
    Data(Bytes),
    /// The client reset the stream.
    Reset,
}

/// A buffered event with its share of [`BUFFERED_BYTES_MAX`].
type Buffered = (Incoming, Option<OwnedSemaphorePermit>);

/// The receiving half of a stream.
pub struct Inbox(mpsc::Receiver<Buffered>);

impl Inbox {
    /// The next event, or `None` after the client half-closes. Cancel safe.
    pub async fn recv(&mut self) -> Option<Incoming> {
        self.0.recv().await.map(|(event, _)| event)
    }
}

/// A stream that the client opened.
pub struct Stream {
    headers: Headers,
    pub receive: Inbox,
    pub send: Sender,
}

impl Stream {
    /// The value of a header (lower case name), or an empty text.
    pub fn header(&self, name: &str) -> &str {
        self.headers.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str()).unwrap_or_default()
    }
}

/// The sending half of a stream.
pub struct Sender {
    stream: u32,
    out: mpsc::Sender<Frame>,
    is_open: bool,
}

impl Sender {
    /// Queues data for writing. Fails if the connection is closed.
    pub async fn data(&self, data: Bytes) -> Result<(), mpsc::error::SendError<()>> {
        let frame = Frame::Data { stream: self.stream, fin: false, data };
        self.out.send(frame).await.map_err(|_| mpsc::error::SendError(()))
    }

    /// Half-closes the stream.
    pub async fn finish(mut self) {
        self.is_open = false;
        let _ = self.out.send(Frame::Data { stream: self.stream, fin: true, data: Bytes::new() }).await;
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        if self.is_open {
            let _ = self.out.try_send(Frame::Reset { stream: self.stream, status: CANCEL });
        }
    }
}

/// The server's end of a connection. Dropping it ends the connection once the streams' senders are dropped too.
pub struct Session {
    accepted: mpsc::Receiver<Stream>,
    /// Runs until the client closes. Data for streams without a reader is discarded.
    reader: AbortOnDropHandle<()>,
    writer: tokio::task::JoinHandle<()>,
    out: mpsc::Sender<Frame>,
    pings: u32,
}

impl Session {
    pub fn start<R, W>(reader: R, writer: W) -> Self
    where
        R: AsyncRead + Unpin + Send + 'static,
        W: AsyncWrite + Unpin + Send + 'static,
    {
        let (out, frames) = mpsc::channel(QUEUE);
        let (accept, accepted) = mpsc::channel(QUEUE);
        let writer = tokio::spawn(write(writer, frames));

        // A weak sender, so that the reader does not keep the writer alive.
        let weak = out.downgrade();
        let reader = tokio::spawn(async move {
            let capacity = Arc::new(Semaphore::new(BUFFERED_BYTES_MAX));
            let mut frame_reader =
                Reader { reader, accept, out: weak, streams: HashMap::new(), capacity, inflater: Inflater::default() };
            if let Err(error) = frame_reader.run().await {
                tracing::debug!(%error, "a SPDY connection ended");
            }
        });

        Session { accepted, reader: AbortOnDropHandle::new(reader), writer, out, pings: 0 }
    }

    /// Sends a ping and ignores the reply. The write fails if the client is gone, which detects a disconnect even while
    /// reading is blocked. If the queue is full, other writes do the same.
    pub fn ping(&mut self) {
        self.pings = self.pings.wrapping_add(2);
        let _ = self.out.try_send(Frame::Ping { id: self.pings });
    }

    /// The connection cannot be written to any more.
    pub fn is_broken(&self) -> bool {
        self.writer.is_finished()
    }

    /// The next stream that the client opens; None once the connection is closed. Cancel safe.
    pub async fn accept(&mut self) -> Option<Stream> {
        self.accepted.recv().await
    }

    /// Waits until all queued frames are written and the client has closed its side, so that no data is lost to a
    /// reset. Call it when all streams are done; further client data is dropped.
    pub async fn close(self) {
        let Session { accepted, reader, writer, out, .. } = self;
        drop((accepted, out));
        let _ = writer.await;
        let _ = tokio::time::timeout(CLOSE_WAIT_MAX, reader).await;
    }
}

struct Reader<R> {
    reader: R,
    accept: mpsc::Sender<Stream>,
    out: mpsc::WeakSender<Frame>,
    streams: HashMap<u32, mpsc::Sender<Buffered>>,
    capacity: Arc<Semaphore>,
    inflater: Inflater,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    async fn run(&mut self) -> Result<(), ReadError> {
        loop {
            let mut header = [0u8; HEAD_BYTES];
            match self.reader.read_exact(&mut header).await {
                Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => return Ok(()),
                result => result?,
            };
            match frame::head(&header)? {
                Head::Data { stream, fin, len } => self.data(stream, fin, len).await?,
                Head::Control { kind, fin, len } => {
                    let mut body = vec![0; len];
                    self.reader.read_exact(&mut body).await?;
                    let frame = frame::control(kind, fin, &body, &mut self.inflater)?;
                    self.control(frame).await?;
                }
            }
        }
    }

    async fn data(&mut self, stream: u32, fin: bool, len: usize) -> Result<(), ReadError> {
        let mut remaining = len;
        while remaining > 0 {
            let mut chunk = vec![0; remaining.min(CHUNK_BYTES_MAX)];
            self.reader.read_exact(&mut chunk).await?;
            remaining -= chunk.len();
            // Data for a stream without a reader is dropped.
            if let Some(queue) = self.streams.get(&stream) {
                let bytes = chunk.len().max(CHUNK_BYTES_MIN) as u32;
                // Dropping a stream's reader releases its buffered chunks and their permits.
                let permit = self.capacity.clone().acquire_many_owned(bytes).await.ok();
                let _ = queue.send((Incoming::Data(chunk.into()), permit)).await;
            }
        }

        if fin {
            self.streams.remove(&stream);
        }

        Ok(())
    }

    async fn control(&mut self, frame: Frame) -> Result<(), ReadError> {
        match frame {
            Frame::SynStream { stream, fin, headers } => self.open(stream, fin, headers).await,
            Frame::Reset { stream, .. } => {
                if let Some(queue) = self.streams.remove(&stream) {
                    let _ = queue.send((Incoming::Reset, None)).await;
                }
                Ok(())
            }
            // Client pings have odd IDs. An even ID is a reply to this server's ping.
            Frame::Ping { id } if id % 2 == 1 => match self.out.upgrade() {
                Some(out) => out.send(Frame::Ping { id }).await.map_err(|_| ReadError::Closed),
                None => Ok(()),
            },
            _ => Ok(()),
        }
    }

    async fn open(&mut self, stream: u32, fin: bool, headers: Headers) -> Result<(), ReadError> {
        self.streams.retain(|_, queue| !queue.is_closed());
        let out = self.out.upgrade().ok_or(ReadError::Closed)?;
        let header_bytes: usize = headers.iter().map(|pair| size_of_val(pair) + pair.0.len() + pair.1.len()).sum();
        if self.streams.len() >= STREAMS_MAX || header_bytes > HEADERS_BYTES_MAX {
            let reset = Frame::Reset { stream, status: REFUSED };
            return out.send(reset).await.map_err(|_| ReadError::Closed);
        }

        let reply = Frame::SynReply { stream, headers: Headers::new() };
        out.send(reply).await.map_err(|_| ReadError::Closed)?;

        let (queue, receive) = mpsc::channel(QUEUE);
        if !fin {
            self.streams.insert(stream, queue);
        }
        let send = Sender { stream, out, is_open: true };
        let receive = Inbox(receive);
        self.accept.send(Stream { headers, receive, send }).await.map_err(|_| ReadError::Closed)
    }
}

async fn write<W: AsyncWrite + Unpin>(mut writer: W, mut frames: mpsc::Receiver<Frame>) {
    let mut deflater = Deflater::default();
    let result: std::io::Result<()> = async {
        while let Some(frame) = frames.recv().await {
            let bytes = frame::encode(&frame, &mut deflater).map_err(std::io::Error::other)?;
            writer.write_all(&bytes).await?;
            if frames.is_empty() {
                writer.flush().await?;
            }
        }
        writer.flush().await?;
        writer.shutdown().await
    }
    .await;
    if let Err(error) = result {
        tracing::debug!(%error, "writing to a SPDY connection failed");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::duplex;

    /// While no stream is read, buffering stays within the limit. All data arrives once they are read.
    #[tokio::test]
    async fn buffering_across_streams_is_bounded() {
        const STREAMS: u32 = 64;
        const STREAM_BYTES: usize = 8 * CHUNK_BYTES_MAX;
        let (server, mut client) = duplex(CHUNK_BYTES_MAX);
        let (reader, writer) = tokio::io::split(server);
        let mut session = Session::start(reader, writer);
        let sent_bytes = Arc::new(std::sync::atomic::AtomicUsize::new(0));
        let counter = sent_bytes.clone();

        let sending = tokio::spawn(async move {
            let mut deflater = Deflater::default();
            for n in 0..STREAMS {
                let stream = 2 * n + 1;
                let open = Frame::SynStream { stream, fin: false, headers: Headers::new() };
                client.write_all(&frame::encode(&open, &mut deflater).unwrap()).await.unwrap();
                let data = Frame::Data { stream, fin: true, data: vec![7; STREAM_BYTES].into() };
                let bytes = frame::encode(&data, &mut deflater).unwrap();
                for chunk in bytes.chunks(4096) {
                    client.write_all(chunk).await.unwrap();
                    counter.fetch_add(chunk.len(), std::sync::atomic::Ordering::Relaxed);
                }
            }
            client
        });

        let mut streams = Vec::new();

        // The buffers are full when no more streams arrive.
        while let Ok(Some(stream)) = tokio::time::timeout(Duration::from_millis(300), session.accept()).await {
            streams.push(stream);
        }

        let buffered = sent_bytes.load(std::sync::atomic::Ordering::Relaxed);
        assert!(buffered <= BUFFERED_BYTES_MAX + 3 * CHUNK_BYTES_MAX, "{buffered} bytes were buffered");

        // Read concurrently, because the order of data across streams is unspecified.
        let mut reading = tokio::task::JoinSet::new();

        while reading.len() < STREAMS as usize {
            let mut stream = match streams.pop() {
                Some(stream) => stream,
                None => session.accept().await.unwrap(),
            };
            reading.spawn(async move {
                let mut received = 0;
                while let Some(Incoming::Data(data)) = stream.receive.recv().await {
                    received += data.len();
                }
                received
            });
        }

        let received: usize = reading.join_all().await.into_iter().sum();
        assert_eq!(received, STREAMS as usize * STREAM_BYTES);
        drop(sending.await.unwrap());
    }
}
