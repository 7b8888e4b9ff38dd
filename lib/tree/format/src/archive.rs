//! The tar archive of a volume in a backup file.
//!
//! It has the first pass under `data`, the entry `removed`, the changes of the second pass, and the entry `attributes`.
//! COMPAT(0.2): that release neither writes nor uses the last one.
//!
//! A [packed](Entry::packed) file is not under `data`. Further entries named `attributes` create and write it.

use crate::entry::{Entry, Extra, Stat, Time};
use crate::mode;
use crate::packer::Packer;
use crate::stream::{BLOCK_BYTES, Change, invalid};
use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use tar::{EntryType, Header};

pub const DATA: &str = "data";
/// The sorted paths of the first pass that are gone or of another type, separated by NUL.
pub const REMOVED: &str = "removed";
/// Records of a stream with what the other entries lack: hard links, special files, exact times and xattrs.
pub const ATTRIBUTES: &str = "attributes";
pub const TYPES: [(u32, EntryType); 3] =
    [(mode::S_IFREG, EntryType::Regular), (mode::S_IFDIR, EntryType::Directory), (mode::S_IFLNK, EntryType::Symlink)];

/// Sends the tree in an archive.
pub fn read(input: &mut dyn Read, packer: &mut Packer) -> io::Result<()> {
    let mut buffer = vec![0; BLOCK_BYTES];

    for member in tar::Archive::new(input).entries()? {
        let mut member = member?;
        let name = member.path()?.into_owned();
        if name == Path::new(REMOVED) {
            send_removals(&mut member, packer)?;
            continue;
        }
        if name == Path::new(ATTRIBUTES) {
            io::copy(&mut member, packer.output)?;
            continue;
        }

        let link_target = member.link_name()?.unwrap_or_default().into_owned();
        let entry = Entry::new(in_data(&name)?, stat(member.header())?, Extra { link_target, ..Extra::default() });
        packer.create(&entry)?;

        for offset in (0..entry.stat.size).step_by(BLOCK_BYTES) {
            let block = &mut buffer[..(entry.stat.size - offset).min(BLOCK_BYTES as u64) as usize];
            member.read_exact(block)?;
            packer.write(&entry.path, offset, block)?;
        }
        packer.set_attributes(&entry)?;
    }
    Ok(())
}

fn in_data(name: &Path) -> io::Result<&Path> {
    name.strip_prefix(DATA).map_err(|_| invalid("the archive has a file outside of the volume"))
}

fn stat(header: &Header) -> io::Result<Stat> {
    let known = TYPES.iter().find(|(_, entry_type)| *entry_type == header.entry_type());
    let (format, _) = known.ok_or_else(|| invalid("the archive has a file of an unknown type"))?;
    Ok(Stat {
        mode: format | header.mode()? & 0o7777,
        uid: header.uid()? as u32,
        gid: header.gid()? as u32,
        size: if *format == mode::S_IFREG { header.size()? } else { 0 },
        mtime: Time { seconds: header.mtime()? as i64, nanoseconds: 0 },
        ..Stat::default()
    })
}

fn send_removals(list: &mut dyn Read, packer: &mut Packer) -> io::Result<()> {
    let mut names = Vec::new();
    list.read_to_end(&mut names)?;

    // In reverse, so that a directory goes after its files.
    for name in names.rsplit(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        packer.send(in_data(Path::new(OsStr::from_bytes(name)))?, Change::Remove(()))?;
    }
    Ok(())
}
