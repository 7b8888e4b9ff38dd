//! Finds the loader and transitive shared libraries of an ELF-64 program (`PT_INTERP`, `DT_NEEDED`, `DT_RUNPATH`). The
//! search follows ld.so(8), without its cache.

use crate::error::{Context, Error, Result, on};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

const PT_LOAD: u64 = 1;
const PT_DYNAMIC: u64 = 2;
const PT_INTERP: u64 = 3;
const DT_NEEDED: u64 = 1;
const DT_STRTAB: u64 = 5;
const DT_RPATH: u64 = 15;
const DT_RUNPATH: u64 = 29;

/// The direct dependencies of one file.
#[derive(Debug, Default, PartialEq, Eq)]
struct Dependencies {
    loader: Option<String>,
    libraries: Vec<String>,
    search: Vec<String>,
}

/// A `PT_LOAD` segment, which maps a part of the file to virtual addresses.
struct Segment {
    address: u64,
    length: u64,
    offset: u64,
}

impl Segment {
    fn contains(&self, address: u64) -> bool {
        (self.address..self.address.saturating_add(self.length)).contains(&address)
    }
}

/// The absolute paths of a program's loader and transitive libraries. Empty for static programs and scripts.
pub fn libraries(program: &Path) -> Result<BTreeSet<PathBuf>> {
    let system = system_dirs();
    let mut paths = BTreeSet::new();
    let mut pending = vec![program.to_owned()];
    while let Some(file) = pending.pop() {
        let bytes = fs::read(&file).context(on("read", &file))?;
        let dependencies = parse(&bytes).unwrap_or_default();
        if let Some(loader) = dependencies.loader {
            paths.insert(PathBuf::from(loader));
        }

        let origin = file.parent().unwrap_or(Path::new("/")).to_string_lossy().into_owned();
        let search_dirs = dependencies
            .search
            .iter()
            .map(|dir| PathBuf::from(dir.replace("$ORIGIN", &origin).replace("${ORIGIN}", &origin)));
        let dirs: Vec<PathBuf> = search_dirs.chain(system.iter().cloned()).collect();
        for library in dependencies.libraries {
            let path = dirs.iter().map(|dir| dir.join(&library)).find(|path| path.exists());
            let path = path.ok_or_else(|| Error::NotFound {
                kind: "library",
                name: format!("{library} (for {})", file.display()),
            })?;
            if paths.insert(path.clone()) {
                pending.push(path);
            }
        }
    }
    Ok(paths)
}

fn system_dirs() -> Vec<PathBuf> {
    let mut dirs: Vec<PathBuf> = Vec::new();
    let configured = fs::read_dir("/etc/ld.so.conf.d").into_iter().flatten().flatten();
    for file in configured {
        let text = fs::read_to_string(file.path()).unwrap_or_default();
        dirs.extend(text.lines().map(str::trim).filter(|line| line.starts_with('/')).map(PathBuf::from));
    }

    let machine = format!("{}-linux-gnu", std::env::consts::ARCH);
    for base in ["/lib", "/usr/lib"] {
        dirs.push(Path::new(base).join(&machine));
    }
    dirs.extend(["/lib64", "/usr/lib64", "/lib", "/usr/lib"].map(PathBuf::from));
    dirs
}

fn parse(bytes: &[u8]) -> Option<Dependencies> {
    if bytes.get(..6)? != b"\x7fELF\x02\x01" {
        return None;
    }

    let number = |position: u64, width: usize| -> Option<u64> {
        let position = usize::try_from(position).ok()?;
        let slice = bytes.get(position..position.checked_add(width)?)?;
        Some(slice.iter().rev().fold(0, |value, byte| value << 8 | u64::from(*byte)))
    };
    let text = |position: u64| -> Option<String> {
        let rest = bytes.get(usize::try_from(position).ok()?..)?;
        let end = rest.iter().position(|byte| *byte == 0)?;
        Some(String::from_utf8_lossy(&rest[..end]).into_owned())
    };

    let header_table = number(32, 8)?;
    let header_size = number(54, 2)?;
    let header_count = number(56, 2)?;
    let mut dependencies = Dependencies::default();
    let mut segments = Vec::new();
    let mut dynamic = None;
    for index in 0..header_count {
        let position = header_table.checked_add(index * header_size)?;
        let kind = number(position, 4)?;
        let offset = number(position + 8, 8)?;
        let address = number(position + 16, 8)?;
        let length = number(position + 32, 8)?;
        match kind {
            PT_LOAD => segments.push(Segment { address, length, offset }),
            PT_DYNAMIC => dynamic = Some((offset, length)),
            PT_INTERP => dependencies.loader = text(offset),
            _ => {}
        }
    }

    let Some((offset, length)) = dynamic else { return Some(dependencies) };
    let entries: Vec<(u64, u64)> = (0..length / 16)
        .map_while(|index| Some((number(offset + index * 16, 8)?, number(offset + index * 16 + 8, 8)?)))
        .collect();
    let address = entries.iter().find(|(tag, _)| *tag == DT_STRTAB)?.1;
    let segment = segments.iter().find(|segment| segment.contains(address))?;
    let string_table = address - segment.address + segment.offset;

    for (tag, value) in entries {
        match tag {
            0 => break,
            DT_NEEDED => dependencies.libraries.push(text(string_table.checked_add(value)?)?),
            DT_RPATH | DT_RUNPATH => {
                dependencies.search.extend(text(string_table.checked_add(value)?)?.split(':').map(str::to_owned))
            }
            _ => {}
        }
    }
    Some(dependencies)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_program_has_a_loader_and_libc() {
        let dependencies = libraries(&std::env::current_exe().unwrap()).unwrap();
        let names: Vec<_> =
            dependencies.iter().map(|path| path.file_name().unwrap().to_string_lossy().into_owned()).collect();
        assert!(names.iter().any(|name| name.starts_with("ld-linux")), "{names:?}");
        assert!(names.iter().any(|name| name.starts_with("libc.so")), "{names:?}");
    }

    #[test]
    fn non_elf_files_have_no_dependencies() {
        assert_eq!(parse(b"#!/bin/sh\n"), None);
        assert_eq!(parse(b"\x7fELF\x02\x01"), None);
        let mut broken = fs::read(std::env::current_exe().unwrap()).unwrap();
        broken[32..40].copy_from_slice(&u64::MAX.to_le_bytes());
        assert_eq!(parse(&broken), None);
    }
}
