//! Collects the output of a container in memory, up to a limit, because the container's owner chooses its length.

use std::io;

const BYTES_MAX: usize = 16 << 20;

#[derive(Default)]
pub struct Captured(pub Vec<u8>);

impl io::Write for Captured {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > BYTES_MAX {
            return Err(io::Error::other(format!("the container has printed more than {} MiB", BYTES_MAX >> 20)));
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
