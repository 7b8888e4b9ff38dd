//! Multi-frame Zstandard decoder, including skippable frames (RFC 8878, 3.1). Podman's `zstd:chunked` uses one frame
//! per file, and the library reads only one frame.

use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};
use std::io::{self, BufRead, Read};

/// Reads the concatenated content of all frames.
pub struct MultiFrameDecoder<R> {
    source: io::BufReader<R>,
    decoder: FrameDecoder,
}

impl<R: Read> MultiFrameDecoder<R> {
    pub fn new(source: R) -> MultiFrameDecoder<R> {
        MultiFrameDecoder { source: io::BufReader::new(source), decoder: FrameDecoder::new() }
    }

    fn next_frame(&mut self) -> io::Result<()> {
        match self.decoder.reset(&mut self.source) {
            Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame { length, .. })) => {
                io::copy(&mut (&mut self.source).take(length.into()), &mut io::sink()).map(drop)
            }
            result => result.map_err(io::Error::other),
        }
    }
}

impl<R: Read> Read for MultiFrameDecoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.decoder.can_collect() == 0 {
            if !self.decoder.is_finished() {
                let one_block = BlockDecodingStrategy::UptoBlocks(1);
                self.decoder.decode_blocks(&mut self.source, one_block).map_err(io::Error::other)?;
            } else if self.source.fill_buf()?.is_empty() {
                return Ok(0);
            } else {
                self.next_frame()?;
            }
        }
        self.decoder.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};

    #[test]
    fn skippable_frames_are_ignored() {
        let check = |parts: &[&[u8]], expected: Option<&str>| {
            assert_eq!(io::read_to_string(MultiFrameDecoder::new(&parts.concat()[..])).ok().as_deref(), expected);
        };

        let [first, second] = ["one", "two"].map(|text| compress_to_vec(text.as_bytes(), CompressionLevel::Fastest));
        let skippable = [0x50, 0x2a, 0x4d, 0x18, 2, 0, 0, 0, b'n', b'o'];
        check(&[&first], Some("one"));
        check(&[&first, &skippable, &second, &skippable], Some("onetwo"));
        check(&[&first, &second[..8]], None);
        check(&[&first, b"junk"], None);
    }
}
