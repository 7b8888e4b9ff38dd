//! Reads and verifies the files of `--binary`, for `skiff upgrade` and `skiff cluster`.

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use skiff_runtime::image::Digest;
use std::path::{Path, PathBuf};

pub struct Binary {
    pub path: PathBuf,
    /// As in `uname -m`.
    pub architecture: &'static str,
    pub sha256: String,
    pub content: Bytes,
}

/// Reads one file per architecture. Each must have one of `checksums`, if there are any.
pub fn read_all(paths: &[PathBuf], checksums: &[String]) -> anyhow::Result<Vec<Binary>> {
    let mut binaries: Vec<Binary> = Vec::new();
    for path in paths {
        let binary = read(path, checksums).with_context(|| format!("cannot use {}", path.display()))?;
        if let Some(other) = binaries.iter().find(|other| other.architecture == binary.architecture) {
            let first = other.path.display();
            let second = path.display();
            bail!("{first} and {second} are both for {}; give one file per architecture", binary.architecture);
        }
        binaries.push(binary);
    }
    Ok(binaries)
}

fn read(path: &Path, checksums: &[String]) -> anyhow::Result<Binary> {
    let content = Bytes::from(std::fs::read(path)?);
    let architecture = architecture(&content)?;
    let sha256 = Digest::of(&content).hex().to_owned();

    let checksum_file = path.with_file_name("SHA256SUMS");
    if !checksums.is_empty() {
        let is_expected = checksums.iter().any(|checksum| checksum.trim().eq_ignore_ascii_case(&sha256));
        ensure!(is_expected, "its SHA-256 is {sha256}, which differs from --sha256; download it again");
    } else if checksum_file.exists() {
        let text = std::fs::read(&checksum_file).with_context(|| format!("reading {}", checksum_file.display()))?;
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        match is_listed(&String::from_utf8_lossy(&text), &name, &sha256) {
            Some(true) => {}
            Some(false) => {
                bail!("its SHA-256 is {sha256}, which differs from {}; download it again", checksum_file.display())
            }
            None => {
                eprintln!("warning: {} does not list {name}, so its checksum is not verified", checksum_file.display())
            }
        }
    }

    Ok(Binary { path: path.to_owned(), architecture, sha256, content })
}

/// Whether the output of `sha256sum` has this checksum, under any name. `None` if it has neither checksum nor name.
fn is_listed(list: &str, name: &str, sha256: &str) -> Option<bool> {
    let mut entries = list.trim_start_matches('\u{feff}').lines().filter_map(|line| line.trim().split_once(' '));
    if entries.clone().any(|(checksum, _)| checksum.eq_ignore_ascii_case(sha256)) {
        return Some(true);
    }
    entries.any(|(_, file)| file.trim_start_matches([' ', '*']).trim_start_matches("./") == name).then_some(false)
}

/// Returns the architecture of a complete, 64-bit, little-endian ELF file. The offsets are those of elf(5).
fn architecture(file: &[u8]) -> anyhow::Result<&'static str> {
    ensure!(file.starts_with(b"\x7fELF"), "it is not a Linux executable; unpack an archive or a package first");

    let read_field = |offset: usize, bytes: usize| {
        let field = file.get(offset..offset.checked_add(bytes)?)?;
        Some(field.iter().rev().fold(0, |sum, byte| sum << 8 | usize::from(*byte)))
    };
    let end = || {
        let sections_end = read_field(0x28, 8)?.checked_add(read_field(0x3a, 2)? * read_field(0x3c, 2)?)?;
        (0..read_field(0x38, 2)?).try_fold(sections_end, |end, index| {
            let segment =
                read_field(0x20, 8)?.checked_add(index * read_field(0x36, 2)?).filter(|offset| *offset < file.len())?;
            Some(end.max(read_field(segment + 8, 8)?.checked_add(read_field(segment + 32, 8)?)?))
        })
    };

    ensure!(read_field(4, 2).is_none_or(|class| class == 0x0102), "it is not for a 64-bit, little-endian machine");
    ensure!(
        end().is_some_and(|end| end <= file.len()),
        "it is truncated after {} bytes; download it again",
        file.len()
    );

    match read_field(0x12, 2) {
        Some(62) => Ok("x86_64"),
        Some(183) => Ok("aarch64"),
        Some(243) => Ok("riscv64"),
        other => bail!("it is for an unsupported architecture (ELF machine {})", other.unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_complete_executables() {
        let own = std::fs::read("/proc/self/exe").unwrap();
        assert_eq!(architecture(&own).unwrap(), std::env::consts::ARCH);

        for length in [4, 20, 64, 4096, own.len() - 1] {
            assert!(architecture(&own[..length]).unwrap_err().to_string().contains("truncated"), "{length}");
        }
        assert!(architecture(b"!<arch>\n").unwrap_err().to_string().contains("not a Linux executable"));
    }

    #[test]
    fn finds_checksums_as_people_save_them() {
        let list = "\u{feff}AB  skiff-x86_64\r\ncd *./my skiff\r\n";
        assert_eq!(is_listed(list, "renamed", "ab"), Some(true));
        assert_eq!(is_listed(list, "skiff-x86_64", "ef"), Some(false));
        assert_eq!(is_listed(list, "my skiff", "ef"), Some(false));
        assert_eq!(is_listed(list, "skiff", "ef"), None);
    }
}
