//! Bridges blocking readers and writers of archives to the chunks of gRPC calls.

use skiff_proto::fleet as pb;
use std::io::{BufWriter, Read, Write};
use tokio::sync::mpsc;

/// A server buffers about ten chunks for each fetching node.
const CHUNK_BYTES: usize = 256 << 10;
/// Maximum chunks in flight, which bounds memory use with a slow disk or network.
pub const MAX_CHUNKS_IN_FLIGHT: usize = 4;

/// A blocking reader over a chunk channel.
pub struct ChunkReader {
    chunks: mpsc::Receiver<pb::ImageChunk>,
    current: bytes::Bytes,
}

impl ChunkReader {
    pub fn new(chunks: mpsc::Receiver<pb::ImageChunk>) -> ChunkReader {
        ChunkReader { chunks, current: bytes::Bytes::new() }
    }
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        while self.current.is_empty() {
            match self.chunks.blocking_recv() {
                Some(chunk) => self.current = chunk.data,
                None => return Ok(0),
            }
        }
        let count = self.current.len().min(buffer.len());
        buffer[..count].copy_from_slice(&self.current.split_to(count));
        Ok(count)
    }
}

/// A blocking writer, which fails once the receiver is dropped.
pub fn writer(sender: mpsc::Sender<pb::ImageChunk>) -> impl Write {
    BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter { sender })
}

struct ChunkWriter {
    sender: mpsc::Sender<pb::ImageChunk>,
}

impl Write for ChunkWriter {
    fn write(&mut self, data: &[u8]) -> std::io::Result<usize> {
        let part = &data[..data.len().min(CHUNK_BYTES)];
        let chunk = pb::ImageChunk { data: bytes::Bytes::copy_from_slice(part) };
        self.sender.blocking_send(chunk).map_err(|_| std::io::ErrorKind::BrokenPipe)?;
        Ok(part.len())
    }
    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
