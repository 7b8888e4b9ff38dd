//! Reads untrusted tar streams, such as layers.

pub mod guard;
pub mod pax;
mod zstd;

use std::io::{self, Read};
use zstd::MultiFrameDecoder;

/// Decompresses a stream if its magic bytes indicate gzip or zstd.
pub fn decompress<'a>(mut source: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut magic = [0u8; 4];
    let mut filled = 0;
    while filled < magic.len() {
        match source.read(&mut magic[filled..])? {
            0 => break,
            count => filled += count,
        }
    }

    let stream = io::Cursor::new(magic[..filled].to_vec()).chain(source);
    if magic[..2] == [0x1f, 0x8b] {
        return Ok(Box::new(flate2::read::MultiGzDecoder::new(stream)));
    }
    // A Zstandard stream may start with a skippable frame, as those of pzstd do.
    if matches!(magic, [0x28, 0xb5, 0x2f, 0xfd] | [0x50..=0x5f, 0x2a, 0x4d, 0x18]) {
        return Ok(Box::new(MultiFrameDecoder::new(stream)));
    }
    Ok(Box::new(stream))
}
