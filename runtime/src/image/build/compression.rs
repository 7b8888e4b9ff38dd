//! Writes the tar of a new layer as a compressed blob, and computes both digests.

use crate::image::store::index::LayerRecord;
use skiff_oci::digest::{Digest, Hashing};
use std::fs;
use std::io::{self, Write};
use std::sync::mpsc;

/// The compression of the layers that a store commits.
#[derive(Clone, Copy, Debug, Default)]
pub enum LayerCompression {
    /// Every runtime reads it.
    #[default]
    Gzip,
    /// Several times faster to write, and smaller. Docker reads it from version 23.
    Zstd,
}

impl LayerCompression {
    /// Neither header has a time stamp, so the same files give the same blob.
    fn write(self, blocks: mpsc::Receiver<Vec<u8>>, file: fs::File) -> io::Result<Digest> {
        let feed = |encoder: &mut dyn Write| {
            blocks
                .iter()
                .try_for_each(|block| if block.is_empty() { encoder.flush() } else { encoder.write_all(&block) })
        };

        let blob = match self {
            LayerCompression::Gzip => {
                let mut encoder = flate2::write::GzEncoder::new(Hashing::new(file), flate2::Compression::fast());
                feed(&mut encoder)?;
                encoder.finish()?
            }
            LayerCompression::Zstd => {
                let mut encoder = zstd::Encoder::new(Hashing::new(file), 1)?;
                feed(&mut encoder)?;
                encoder.finish()?
            }
        };
        Ok(blob.finish().1)
    }
}

/// Hashes a layer's tar on this thread, and compresses it on another.
pub(super) fn compress(
    compression: LayerCompression,
    file: fs::File,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<LayerRecord> {
    let (sender, blocks) = mpsc::sync_channel(4);
    let compressor = std::thread::spawn(move || compression.write(blocks, file));

    let mut tar = Hashing::new(io::BufWriter::with_capacity(1 << 18, Blocks(sender)));
    let written = write(&mut tar);
    let (buffer, diff_id, _) = tar.finish();
    let sent = buffer.into_inner().map(drop).map_err(io::IntoInnerError::into_error);

    // If the compressor has failed, its error is the cause of the others.
    let blob = compressor.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    written.and(sent).map(|()| LayerRecord { diff_id, blob })
}

/// Passes what is written to another thread. An empty block stands for a flush, which is part of the blob.
struct Blocks(mpsc::SyncSender<Vec<u8>>);

impl Write for Blocks {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.send(bytes.to_vec()).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.write(&[]).map(drop)
    }
}
