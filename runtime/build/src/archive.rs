//! Archive extraction for `ADD`. Archives are detected by content, never by file name.

use skiff_oci::layer::decompress;
use skiff_runtime::image::extract;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::path::Path;

/// Memory limit for xz decompression. `xz -9` needs a fifteenth of it.
const XZ_KIB_MAX: u32 = 1 << 20;

/// Whether a file is a tar archive, optionally compressed with gzip, zstd, xz or bzip2. Rewinds the file afterwards.
///
/// # Errors
/// Fails if the file cannot be read.
pub fn is_archive(file: &mut File) -> io::Result<bool> {
    let mut block = Vec::new();
    // A file that only starts with a compression magic number is an ordinary file.
    let read = decompressed(file).and_then(|reader| reader.take(512).read_to_end(&mut block));
    file.rewind()?;
    Ok(read.is_ok() && is_header(&block))
}

/// Extracts an archive into an empty directory.
///
/// # Errors
/// Fails if the archive is corrupt or exceeds the limits.
pub fn unpack(file: &File, destination: &Path) -> io::Result<()> {
    extract(decompressed(file)?, destination)
}

fn decompressed(mut file: &File) -> io::Result<Box<dyn Read + '_>> {
    let mut magic = Vec::new();
    file.take(6).read_to_end(&mut magic)?;
    file.rewind()?;

    let buffered = BufReader::with_capacity(1 << 16, file);
    match magic.as_slice() {
        b"\xfd7zXZ\0" => Ok(Box::new(lzma_rust2::XzReader::new_mem_limit(buffered, true, XZ_KIB_MAX))),
        [b'B', b'Z', b'h', ..] => Ok(Box::new(bzip2::read::MultiBzDecoder::new(buffered))),
        _ => decompress(buffered),
    }
}

/// Verifies the tar header checksum, which is computed with the checksum field set to spaces (POSIX pax, "ustar
/// Interchange Format").
fn is_header(block: &[u8]) -> bool {
    if block.len() != 512 {
        return false;
    }

    let field = &block[148..156];
    let text: String = field.iter().map(|byte| *byte as char).filter(char::is_ascii_digit).collect();
    let sum: u32 = block.iter().map(|byte| u32::from(*byte)).sum();
    let field_sum: u32 = field.iter().map(|byte| u32::from(*byte)).sum();
    u32::from_str_radix(&text, 8).is_ok_and(|checksum| checksum == sum - field_sum + 8 * 32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    /// A tar with a one-letter file `a`, compressed by `xz -0` and `bzip2`.
    const XZ: &str = include_str!("archive/a.tar.xz.hex");
    const BZIP2: &str = include_str!("archive/a.tar.bz2.hex");

    fn bytes(hex: &str) -> Vec<u8> {
        let digits: Vec<u8> = hex.bytes().filter(u8::is_ascii_hexdigit).collect();
        hex::decode(digits).unwrap()
    }

    #[test]
    #[ignore = "needs root"]
    fn detects_archives_by_content() {
        skiff_test_support::require_root();

        let temp = skiff_test_support::temp_dir("archive");
        let dir = temp.path().join("dir");
        fs::create_dir_all(dir.join("into")).unwrap();
        let check = |bytes: &[u8], expected: bool| {
            fs::write(dir.join("file"), bytes).unwrap();
            let mut file = File::open(dir.join("file")).unwrap();
            assert_eq!(is_archive(&mut file).ok(), Some(expected), "{:?}", &bytes[..bytes.len().min(10)]);
            if expected {
                unpack(&file, &dir.join("into")).unwrap();
                assert_eq!(fs::read_to_string(dir.join("into/a")).unwrap(), "x");
                fs::remove_file(dir.join("into/a")).unwrap();
            }
        };
        let mut tar = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_size(1);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mode(0o644);
        tar.append_data(&mut header, "a", &b"x"[..]).unwrap();
        check(&tar.into_inner().unwrap(), true);
        check(&bytes(XZ), true);
        check(&bytes(BZIP2), true);
        check(b"", false);
        check(&[0; 1024], false);
        check(b"text", false);
        check(b"\x1f\x8b no gzip", false);
        check(b"\xfd7zXZ\0 no xz", false);
        check(b"BZh no bzip2", false);
    }
}
