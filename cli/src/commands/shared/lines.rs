//! Splits a streaming response, such as a watch or a log, into lines.

use anyhow::Context as _;
use bytes::{Buf as _, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;

/// Reads a streaming body line by line.
pub struct LineReader {
    body: Incoming,
    buffer: BytesMut,
}

impl LineReader {
    pub fn new(body: Incoming) -> LineReader {
        LineReader { body, buffer: BytesMut::new() }
    }

    /// Returns the next line without its newline, or `None` at the end of the body.
    pub async fn next(&mut self) -> anyhow::Result<Option<bytes::Bytes>> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line = self.buffer.split_to(end).freeze();
                self.buffer.advance(1);
                return Ok(Some(line));
            }
            match self.body.frame().await {
                Some(frame) => {
                    if let Ok(data) = frame.context("the connection to the server was lost")?.into_data() {
                        self.buffer.extend_from_slice(&data);
                    }
                }
                None => return Ok(None),
            }
        }
    }
}
