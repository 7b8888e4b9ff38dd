//! The tar archive of a volume in a backup file.
//!
//! It has the first pass under `data`, the entry `removed`, the changes of the second pass, and the entry `attributes`.
//! Releases before 0.3 neither write nor use the last one.
//!
//! A [packed](crate::extents) file is not under `data`. Further entries named `attributes` create and write it.

use crate::entry::{Entry, Extra, Stat, Time};
use crate::packer::Packer;
use crate::pass::{Pass, Pause};
use crate::stream::{BLOCK_BYTES, Change, invalid};
use std::ffi::OsStr;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use tar::{EntryType, Header};

const DATA: &str = "data";
/// The sorted paths of the first pass that are gone or of another type, separated by NUL.
const REMOVED: &str = "removed";
/// Records of a stream with what the other entries lack: hard links, special files, exact times and xattrs.
const ATTRIBUTES: &str = "attributes";
const TYPES: [(u32, EntryType); 3] =
    [(libc::S_IFREG, EntryType::Regular), (libc::S_IFDIR, EntryType::Directory), (libc::S_IFLNK, EntryType::Symlink)];

type Builder<'a> = tar::Builder<&'a mut dyn Write>;

/// Writes the archive, and returns whether it is of one moment.
pub fn write(first: &Pass, pause: &dyn Pause, output: &mut dyn Write) -> io::Result<bool> {
    let mut tar = Builder::new(output);
    append_changed(&mut tar, first)?;

    let (second, is_consistent) = first.second(pause, None, |second| {
        append_bytes(&mut tar, REMOVED, &list_removed(first, &second))?;
        append_changed(&mut tar, &second).map(|()| second)
    })?;

    append_bytes(&mut tar, ATTRIBUTES, &attributes(&second)?)?;
    tar.finish().map(|()| is_consistent)
}

/// Writes the archive of a tree that does not change.
pub fn write_still(pass: &Pass, output: &mut dyn Write) -> io::Result<()> {
    let mut tar = Builder::new(output);
    append_changed(&mut tar, pass)?;
    if pass.has_missed_files() {
        return Err(io::Error::other("a file was deleted during the backup"));
    }

    append_bytes(&mut tar, REMOVED, &[])?;
    append_bytes(&mut tar, ATTRIBUTES, &attributes(pass)?)?;
    tar.finish()
}

fn entry_type(stat: &Stat) -> Option<EntryType> {
    TYPES.iter().find(|(format, _)| *format == stat.format()).map(|(_, entry_type)| *entry_type)
}

fn header(stat: &Stat, entry_type: EntryType) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(entry_type);
    header.set_mode(stat.mode);
    header.set_uid(stat.uid.into());
    header.set_gid(stat.gid.into());
    header.set_size(stat.size);
    header.set_mtime(stat.mtime.seconds.max(0) as u64);
    header
}

fn append_changed(tar: &mut Builder, pass: &Pass) -> io::Result<()> {
    for (index, entry) in pass.entries().enumerate().filter(|(index, _)| !pass.is_unchanged(*index)) {
        if entry.packed().is_some() {
            append_packed(tar, entry, &mut pass.reader(index))?;
            continue;
        }

        let Some(entry_type) = entry_type(&entry.stat) else { continue };
        let mut header = header(&entry.stat, entry_type);
        let path = Path::new(DATA).join(&entry.path);

        match entry_type {
            EntryType::Symlink => tar.append_link(&mut header, path, entry.extra().link_target)?,
            _ => tar.append_data(&mut header, path, pass.reader(index))?,
        }
    }
    Ok(())
}

/// The file gets its size with its attributes, at the end of the archive.
fn append_packed(tar: &mut Builder, entry: &Entry, content: &mut dyn Read) -> io::Result<()> {
    let mut records = Vec::new();
    let mut buffer = vec![0; BLOCK_BYTES];
    Packer::new(&mut records).create(entry)?;

    for range in entry.blocks() {
        let block = &mut buffer[..(range.end - range.start) as usize];
        content.read_exact(block)?;
        Packer::new(&mut records).write(&entry.path, range.start, block)?;

        if records.len() >= BLOCK_BYTES {
            append_bytes(tar, ATTRIBUTES, &records)?;
            records.clear();
        }
    }
    append_bytes(tar, ATTRIBUTES, &records)
}

fn append_bytes(tar: &mut Builder, name: &str, bytes: &[u8]) -> io::Result<()> {
    let stat = Stat { mode: 0o600, size: bytes.len() as u64, ..Stat::default() };
    tar.append_data(&mut header(&stat, EntryType::Regular), name, bytes)
}

fn list_removed(first: &Pass, second: &Pass) -> Vec<u8> {
    let is_removed = |old: &&Entry| second.find(&old.path).is_none_or(|new| new.stat.format() != old.stat.format());
    let paths = first.entries().filter(is_removed).map(|old| Path::new(DATA).join(&old.path));
    paths.map(|path| path.into_os_string().into_encoded_bytes()).collect::<Vec<_>>().join(&0)
}

fn attributes(pass: &Pass) -> io::Result<Vec<u8>> {
    let mut records = Vec::new();
    let mut packer = Packer::new(&mut records);

    // Symbolic links are created again, because the tar crate normalizes their targets.
    for entry in pass.entries() {
        if !packer.link(entry)? && !matches!(entry.stat.format(), libc::S_IFREG | libc::S_IFDIR) {
            packer.create(entry)?;
        }
    }

    pass.entries().try_for_each(|entry| packer.set_attributes(entry))?;
    Ok(records)
}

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
        size: if *format == libc::S_IFREG { header.size()? } else { 0 },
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
