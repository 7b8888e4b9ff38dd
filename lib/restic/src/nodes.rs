//! Converts between a file's entry and its node in a snapshot.

use jiff::Timestamp;
use rustic_core::repofile::{Metadata, Node, NodeType};
use skiff_tree_format::entry::{Entry, Extra, Stat, Time};
use skiff_tree_format::mode;
use skiff_tree_format::stream::Xattr;
use std::io;
use std::ops::Range;
use std::path::Path;

/// The name of the tree's root in a snapshot.
pub const ROOT: &str = "data";

/// Marks a packed file, which restic's format has no field for. Its value has the file's size, and then the start and
/// the end of each extent, as decimal numbers between spaces. Linux rejects the name, so no file has such an attribute,
/// and a release that does not know it fails to restore the file.
const EXTENTS: &str = "skiff.extents";

/// Pairs of a bit in a Linux mode and the same one in restic's, which is Go's `FileMode`.
const MODE_BITS: [(u32, u32); 3] = [(mode::S_ISUID, 1 << 23), (mode::S_ISGID, 1 << 22), (mode::S_ISVTX, 1 << 20)];
/// The times that restic can parse: the years 1 to 9998.
const SECONDS_MIN: i64 = -62_135_596_800;
const SECONDS_MAX: i64 = 253_370_764_799;
const NANOSECONDS: i128 = 1_000_000_000;

/// `version` takes the place of the change time, by which the next backup recognizes an unchanged file.
pub fn to_node(entry: &Entry, version: Time) -> io::Result<Node> {
    let stat = entry.stat;
    let Extra { link_target, device, mut xattrs, extents } = entry.extra();
    if let Some(extents) = extents {
        let bounds: String = extents.iter().map(|extent| format!(" {} {}", extent.start, extent.end)).collect();
        xattrs.push(Xattr { name: EXTENTS.into(), value: format!("{}{bounds}", stat.size).into() });
    }

    let (node_type, type_bits) = match stat.format() {
        mode::S_IFDIR => (NodeType::Dir, 1 << 31),
        mode::S_IFLNK => (NodeType::from_link(&link_target), 1 << 27),
        mode::S_IFBLK => (NodeType::Dev { device }, 1 << 26),
        mode::S_IFCHR => (NodeType::Chardev { device }, 1 << 26 | 1 << 21),
        mode::S_IFIFO => (NodeType::Fifo, 1 << 25),
        mode::S_IFSOCK => (NodeType::Socket, 1 << 24),
        _ => (NodeType::File, 0),
    };
    let special_bits: u32 = MODE_BITS.iter().filter(|(linux, _)| stat.mode & linux != 0).map(|(_, go)| go).sum();

    let mut meta = Metadata {
        mode: Some(type_bits | special_bits | stat.mode & 0o777),
        mtime: timestamp(stat.mtime),
        atime: timestamp(stat.mtime),
        ctime: timestamp(version),
        uid: Some(stat.uid),
        gid: Some(stat.gid),
        inode: stat.inode,
        // It can change at a reboot, and only hard links need it.
        device_id: if stat.has_hard_links() { stat.file_system } else { 0 },
        size: entry.content_bytes(),
        links: stat.links.into(),
        ..Metadata::default()
    };

    // The library does not export the type of an attribute.
    let names =
        xattrs.iter().map(|xattr| serde_json::json!({"name": String::from_utf8_lossy(&xattr.name), "value": null}));
    meta.extended_attributes = serde_json::from_value(names.collect())?;
    for (stored, xattr) in meta.extended_attributes.iter_mut().zip(xattrs) {
        stored.value = Some(xattr.value);
    }

    Ok(Node::new_node(entry.path.file_name().unwrap_or(ROOT.as_ref()), node_type, meta))
}

fn timestamp(time: Time) -> Option<Timestamp> {
    let seconds = i128::from(time.seconds.clamp(SECONDS_MIN, SECONDS_MAX));
    Timestamp::from_nanosecond(seconds * NANOSECONDS + i128::from(time.nanoseconds)).ok()
}

pub fn to_entry(node: &Node, path: &Path) -> io::Result<Entry> {
    let meta = &node.meta;
    let (format, device) = match node.node_type {
        NodeType::File => (mode::S_IFREG, 0),
        NodeType::Dir => (mode::S_IFDIR, 0),
        NodeType::Symlink { .. } => (mode::S_IFLNK, 0),
        NodeType::Dev { device } => (mode::S_IFBLK, device),
        NodeType::Chardev { device } => (mode::S_IFCHR, device),
        NodeType::Fifo => (mode::S_IFIFO, 0),
        NodeType::Socket => (mode::S_IFSOCK, 0),
    };
    let mode = meta.mode.unwrap_or_default();
    let special_bits: u32 = MODE_BITS.iter().filter(|(_, go)| mode & go != 0).map(|(linux, _)| linux).sum();
    let mtime = meta.mtime.unwrap_or_default().as_nanosecond();

    let (marks, xattrs): (Vec<_>, Vec<_>) = meta.extended_attributes.iter().partition(|stored| stored.name == EXTENTS);
    let invalid = || io::Error::other(format!("the snapshot has invalid extents for {path:?}"));
    let packed = marks.first().map(|mark| mark.value.as_deref().and_then(parse_extents).ok_or_else(invalid));
    let (size, extents) = packed.transpose()?.unzip();

    let stat = Stat {
        mode: format | special_bits | mode & 0o777,
        uid: meta.uid.unwrap_or_default(),
        gid: meta.gid.unwrap_or_default(),
        links: meta.links as u32,
        size: size.unwrap_or(meta.size),
        file_system: meta.device_id,
        inode: meta.inode,
        mtime: Time {
            seconds: mtime.div_euclid(NANOSECONDS) as i64,
            nanoseconds: mtime.rem_euclid(NANOSECONDS) as i64,
        },
        ctime: Time::default(),
    };

    let link_target = if node.is_symlink() { node.node_type.to_link() } else { Path::new("") };
    let xattrs = xattrs.into_iter().cloned();
    let xattrs = xattrs.map(|stored| Xattr { name: stored.name.into(), value: stored.value.unwrap_or_default() });
    Ok(Entry::new(path, stat, Extra { link_target: link_target.into(), device, xattrs: xattrs.collect(), extents }))
}

/// Returns the size and the extents in a value of [`EXTENTS`].
fn parse_extents(value: &[u8]) -> Option<(u64, Vec<Range<u64>>)> {
    let numbers = str::from_utf8(value).ok()?.split(' ').map(|number| number.parse().ok());
    let numbers: Vec<u64> = numbers.collect::<Option<_>>()?;
    let (size, bounds) = numbers.split_first()?;

    let (pairs, rest) = bounds.as_chunks();
    let is_valid = rest.is_empty() && bounds.iter().chain([size]).is_sorted();
    is_valid.then(|| (*size, pairs.iter().map(|[start, end]| *start..*end).collect()))
}
