//! Size and count limits for tar archives, enforced before the tar library reads them.
//!
//! The library buffers long names, long links and extended headers (GNU `L` and `K`, PAX `x` and `g`) in memory,
//! whatever size the archive declares. This reader tracks the same blocks and fails the stream before such a record, or
//! their number, exceeds a limit. It measures entries by the library's rules, so the two always agree on where a header
//! is.

use super::pax::PaxFields;
use parking_lot::Mutex;
use std::io::{self, Read};
use std::sync::Arc;

/// Size limit of one extended record, which holds names and all extended attributes (file systems allow 64 KiB of
/// those).
pub const RECORD_BYTES_MAX: u64 = 1 << 20;
/// Maximum entries per archive.
pub const ENTRIES_MAX: u64 = 4_000_000;
/// Maximum length of a path or link (Linux PATH_MAX).
pub const PATH_BYTES_MAX: usize = 4096;
/// Maximum total file size per archive, including holes that are written as zeros.
pub const CONTENT_BYTES_MAX: u64 = 128 << 30;

const BLOCK: usize = 512;
/// Maximum blocks of a GNU sparse map, which the library also buffers. Each lists 21 regions.
const SPARSE_BLOCKS_MAX: u32 = 16_384;

/// Parser state.
enum Expect {
    /// A header, possibly partly read.
    Header,
    /// A continuation of a sparse file's map (GNU), then content of that length.
    SparseMap { content_bytes: u64, blocks: u32 },
    /// An extended record that is being read. A PAX record is stored, because its `size` applies to the next entry.
    Record { remaining: u64, padding: u64, is_pax: bool },
    /// Content and padding.
    Content { remaining: u64 },
    /// After the end-of-archive marker; the rest is ignored.
    End,
}

/// A reader that passes an archive through until a limit is exceeded.
pub struct TarGuard<R> {
    inner: R,
    expect: Expect,
    block: Vec<u8>,
    record: Vec<u8>,
    /// The size that a PAX record gave to the next entry.
    size: Option<u64>,
    entries: u64,
    pax: PaxRecord,
}

/// The PAX record that was read last.
#[derive(Clone, Default)]
pub struct PaxRecord(Arc<Mutex<Vec<u8>>>);

impl PaxRecord {
    /// Takes the record of the entry that the archive has just returned.
    pub fn take(&self) -> PaxFields {
        PaxFields(std::mem::take(&mut *self.0.lock()))
    }
}

impl<R: Read> TarGuard<R> {
    pub fn new(inner: R) -> TarGuard<R> {
        TarGuard {
            inner,
            expect: Expect::Header,
            block: Vec::new(),
            record: Vec::new(),
            size: None,
            entries: 0,
            pax: PaxRecord::default(),
        }
    }

    /// A handle on the PAX record of the current entry.
    pub fn pax(&self) -> PaxRecord {
        self.pax.clone()
    }

    fn track(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let consumed = match &mut self.expect {
                Expect::End => bytes.len(),
                Expect::Content { remaining } => {
                    let consumed = capped_length(bytes, *remaining);
                    *remaining -= consumed as u64;
                    if *remaining == 0 {
                        self.expect = Expect::Header;
                    }
                    consumed
                }
                Expect::Record { remaining, padding, is_pax } if *remaining > 0 => {
                    let consumed = capped_length(bytes, *remaining);
                    *remaining -= consumed as u64;
                    if *is_pax {
                        self.record.extend_from_slice(&bytes[..consumed]);
                    }
                    if *remaining == 0 {
                        let padding = *padding;
                        self.end_record();
                        self.expect = expect_content(padding);
                    }
                    consumed
                }
                Expect::Record { padding, .. } => {
                    let padding = *padding;
                    self.expect = expect_content(padding);
                    0
                }
                Expect::Header | Expect::SparseMap { .. } => {
                    let consumed = bytes.len().min(BLOCK - self.block.len());
                    self.block.extend_from_slice(&bytes[..consumed]);
                    if self.block.len() == BLOCK {
                        let block = std::mem::take(&mut self.block);
                        self.read_block(&block)?;
                    }
                    consumed
                }
            };
            bytes = &bytes[consumed..];
        }
        Ok(())
    }

    fn read_block(&mut self, block: &[u8]) -> io::Result<()> {
        if let Expect::SparseMap { content_bytes, blocks } = self.expect {
            if blocks == SPARSE_BLOCKS_MAX {
                return Err(limit_exceeded(&format!("a sparse map of more than {SPARSE_BLOCKS_MAX} blocks")));
            }
            // The last used byte indicates whether another block follows (GNU tar manual, "Basic Tar Format").
            self.expect = match block[504] {
                1 => Expect::SparseMap { content_bytes, blocks: blocks + 1 },
                _ => expect_content(content_bytes),
            };
            return self.count_entry();
        }
        if block.iter().all(|byte| *byte == 0) {
            self.expect = Expect::End;
            return Ok(());
        }

        self.count_entry()?;
        let header = tar::Header::from_byte_slice(block);
        let kind = header.entry_type();
        let size = header.entry_size()?;
        let is_extension = kind.is_gnu_longname()
            || kind.is_gnu_longlink()
            || kind.is_pax_local_extensions()
            || kind.is_pax_global_extensions();
        if is_extension {
            if size > RECORD_BYTES_MAX {
                return Err(limit_exceeded(&format!(
                    "an extended header of {size} bytes, more than {RECORD_BYTES_MAX}"
                )));
            }
            self.record.clear();

            // The library returns a global header, or one without a magic number, as an entry. That uses up the size.
            let has_magic = header.as_gnu().is_some() || header.as_ustar().is_some();
            if !has_magic || kind.is_pax_global_extensions() {
                self.size = None;
            }
            let is_pax = has_magic && kind.is_pax_local_extensions();
            self.expect = Expect::Record { remaining: size, padding: pad_to_block(size)? - size, is_pax };
            return Ok(());
        }

        let size = self.size.take().unwrap_or(size);
        let padded_size = pad_to_block(size)?;
        let is_extended = kind.is_gnu_sparse() && header.as_gnu().is_some_and(|gnu| gnu.is_extended());
        self.expect = if is_extended {
            Expect::SparseMap { content_bytes: padded_size, blocks: 0 }
        } else {
            expect_content(padded_size)
        };
        Ok(())
    }

    fn end_record(&mut self) {
        let record = std::mem::take(&mut self.record);
        // The library stops looking for the size at the first field that it cannot parse.
        let size =
            tar::PaxExtensions::new(&record).map_while(Result::ok).find(|extension| extension.key() == Ok("size"));
        let size = size.and_then(|extension| extension.value().ok()?.parse().ok());
        self.size = size.or(self.size);
        if !record.is_empty() {
            *self.pax.0.lock() = record;
        }
    }

    fn count_entry(&mut self) -> io::Result<()> {
        self.entries += 1;
        if self.entries > ENTRIES_MAX {
            return Err(limit_exceeded(&format!("more than {ENTRIES_MAX} entries")));
        }
        Ok(())
    }
}

fn expect_content(remaining: u64) -> Expect {
    if remaining == 0 { Expect::Header } else { Expect::Content { remaining } }
}

fn capped_length(bytes: &[u8], remaining: u64) -> usize {
    usize::try_from(remaining).unwrap_or(usize::MAX).min(bytes.len())
}

fn pad_to_block(size: u64) -> io::Result<u64> {
    size.checked_next_multiple_of(BLOCK as u64).ok_or_else(|| limit_exceeded(&format!("an entry of {size} bytes")))
}

/// The error for an exceeded limit.
pub fn limit_exceeded(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the archive exceeds a limit: it has {reason}"))
}

impl<R: Read> Read for TarGuard<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.track(&buffer[..count])?;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tar::EntryType;

    fn header(kind: EntryType, size: u64) -> tar::Header {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(size);
        header.set_mode(0o644);
        header.as_old_mut().name[0] = b'x';
        header.set_cksum();
        header
    }

    fn block(bytes: &[u8]) -> Vec<u8> {
        let mut bytes = bytes.to_vec();
        bytes.resize(bytes.len().next_multiple_of(BLOCK), 0);
        bytes
    }

    fn read(bytes: &[u8]) -> io::Result<u64> {
        // Irregular chunks, as from a network.
        struct Pieces<'a>(&'a [u8]);
        impl Read for Pieces<'_> {
            fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
                let count = buffer.len().min(self.0.len()).min(97);
                buffer[..count].copy_from_slice(&self.0[..count]);
                self.0 = &self.0[count..];
                Ok(count)
            }
        }
        io::copy(&mut TarGuard::new(Pieces(bytes)), &mut io::sink())
    }

    #[test]
    fn limits_extended_records_at_any_position() {
        let huge = header(EntryType::GNULongName, RECORD_BYTES_MAX + 1).as_bytes().to_vec();
        let pax = b"19 size=1024\n20 a=b\n".to_vec();
        let pax_size = [header(EntryType::XHeader, 13).as_bytes().to_vec(), block(b"13 size=1024\n")].concat();

        let check = |parts: &[&[u8]], is_accepted: bool| {
            let bytes = parts.concat();
            assert_eq!(read(&bytes).is_ok(), is_accepted, "{:?}", read(&bytes));
        };

        let file = |size: u64| header(EntryType::Regular, size).as_bytes().to_vec();
        check(&[&huge], false);
        for kind in [EntryType::GNULongLink, EntryType::XHeader, EntryType::XGlobalHeader] {
            check(&[header(kind, u64::from(u32::MAX)).as_bytes()], false);
        }

        check(&[&file(3), &block(b"abc"), &huge], false);
        check(&[&file(0), &huge], false);

        // File content that looks like a header is not parsed as one.
        check(&[&file(512), &huge, &[0; 1024]], true);

        // The size in a PAX record overrides the size in the header.
        check(&[&pax_size, &file(0), &huge, &huge, &[0; 1024]], true);
        check(&[&pax_size, &file(0), &[0; 1024], &huge], false);
        check(&[&header(EntryType::XHeader, pax.len() as u64).as_bytes()[..], &block(&pax), &file(0), &huge], false);

        let broken = [header(EntryType::XHeader, 15).as_bytes().to_vec(), block(b"x\n13 size=1024\n")].concat();
        check(&[&broken, &file(0), &huge], false);

        // After the end mark nothing is read.
        check(&[&file(0), &[0; 512], &huge], true);

        let longest = vec![b'n'; RECORD_BYTES_MAX as usize];
        check(&[header(EntryType::GNULongName, RECORD_BYTES_MAX).as_bytes(), &longest, &file(0)], true);
    }

    fn sparse_map(flags: &[u8]) -> Vec<u8> {
        let mut sparse = header(EntryType::GNUSparse, 0);
        sparse.as_gnu_mut().unwrap().set_is_extended(true);
        let blocks = flags.iter().map(|flag| block(&[&[0; 504][..], &[*flag]].concat()));
        [sparse.as_bytes().to_vec()].into_iter().chain(blocks).collect::<Vec<_>>().concat()
    }

    #[test]
    fn no_header_that_the_library_reads_is_taken_for_content() {
        let of = |kind, size| header(kind, size).as_bytes().to_vec();
        let size = block(b"13 size=1024\n");
        let mut without_magic = of(EntryType::XHeader, 13);
        without_magic[257..265].fill(0);

        for (case, before) in [
            ("no magic", [without_magic, size.clone(), of(EntryType::Regular, 0)].concat()),
            (
                "global",
                [of(EntryType::XHeader, 13), size, of(EntryType::XGlobalHeader, 0), of(EntryType::Regular, 0)].concat(),
            ),
            ("sparse", sparse_map(&[2])),
        ] {
            assert!(read(&before).is_ok(), "{case}");
            assert!(read(&[before, of(EntryType::GNULongName, RECORD_BYTES_MAX + 1)].concat()).is_err(), "{case}");
        }
    }

    #[test]
    fn limits_gnu_sparse_maps() {
        assert!(read(&sparse_map(&[1, 1, 0])).is_ok());
        assert!(read(&sparse_map(&[1; SPARSE_BLOCKS_MAX as usize + 1])).is_err());
    }

    #[test]
    fn accepts_archives_written_by_the_tar_crate() {
        let mut builder = tar::Builder::new(Vec::new());
        for (name, size) in
            [("a", 0), (&"long/".repeat(60)[..], 511), ("b", 512), ("c", 513), (&"d".repeat(300), 9_999)]
        {
            let mut header = tar::Header::new_gnu();
            header.set_size(size);
            header.set_mode(0o644);
            builder.append_data(&mut header, format!("{name}x"), io::repeat(b'z').take(size)).unwrap();
        }

        let bytes = builder.into_inner().unwrap();
        let mut archive = tar::Archive::new(TarGuard::new(&bytes[..]));
        assert_eq!(archive.entries().unwrap().map(|entry| entry.unwrap().size()).sum::<u64>(), 511 + 512 + 513 + 9_999);
    }
}
