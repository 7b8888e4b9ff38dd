//! Splits a streaming response, such as a watch or a log, into lines.

use anyhow::Context as _;
use bytes::{Buf as _, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;

/// More than any watch event. A container can print a longer line, which is split.
const LINE_BYTES_MAX: usize = 32 << 20;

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
        let mut searched = 0;
        loop {
            if let Some(end) = self.buffer[searched..].iter().position(|byte| *byte == b'\n') {
                let line = self.buffer.split_to(searched + end).freeze();
                self.buffer.advance(1);
                return Ok(Some(line));
            }

            searched = self.buffer.len();
            if searched > LINE_BYTES_MAX {
                return Ok(Some(self.buffer.split().freeze()));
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
