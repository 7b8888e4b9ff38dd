//! Writes the [tar archive](skiff_tree_format::archive) of a volume.

use crate::pass::{Pass, Pause};
use skiff_tree_format::archive::{ATTRIBUTES, DATA, REMOVED, TYPES};
use skiff_tree_format::entry::{Entry, Stat};
use skiff_tree_format::packer::Packer;
use skiff_tree_format::stream::BLOCK_BYTES;
use std::io::{self, Read, Write};
use std::path::Path;
use tar::{EntryType, Header};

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
