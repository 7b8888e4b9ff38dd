//! Reads Linux's mount table. Reading it touches none of the file systems, so a dead one cannot block the caller.
//!
//! Source: proc_pid_mountinfo(5).

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

/// A line of the table.
#[derive(Clone, Debug, PartialEq)]
pub struct Mount {
    pub id: u64,
    pub parent: u64,
    /// `MAJOR:MINOR`
    pub device: String,
    /// The directory of the file system that is mounted.
    pub root: PathBuf,
    pub point: PathBuf,
    /// Whether the propagation is `shared`.
    pub is_shared: bool,
    /// `TYPE` or `TYPE.SUBTYPE`
    pub file_system: String,
    /// The file system's options, separated by commas.
    pub super_options: String,
}

impl Mount {
    /// Whether this binds a directory onto itself, as the agent does to share the kubelet directory.
    pub fn is_self_bind(&self, all_mounts: &[Mount]) -> bool {
        all_mounts.iter().filter(|parent| parent.id == self.parent && parent.device == self.device).any(|parent| {
            self.point.strip_prefix(&parent.point).is_ok_and(|relative| parent.root.join(relative) == self.root)
        })
    }
}

/// The mounts of this process.
pub fn read() -> io::Result<Vec<Mount>> {
    Ok(parse(&std::fs::read("/proc/self/mountinfo")?))
}

/// The mounts of this thread, which may have entered another mount namespace.
pub fn read_for_thread() -> io::Result<Vec<Mount>> {
    Ok(parse(&std::fs::read("/proc/thread-self/mountinfo")?))
}

pub fn parse(table: &[u8]) -> Vec<Mount> {
    table.split(|byte| *byte == b'\n').filter_map(parse_line).collect()
}

/// The innermost mount at or above a path without links. Of several at one point, it is the last.
pub fn covering<'a>(mounts: &'a [Mount], path: &Path) -> Option<&'a Mount> {
    mounts.iter().filter(|mount| path.starts_with(&mount.point)).max_by_key(|mount| mount.point.as_os_str().len())
}

fn parse_line(line: &[u8]) -> Option<Mount> {
    let fields: Vec<_> = line.trim_ascii_start().split(|byte| *byte == b' ').collect();
    let [id, parent, device, root, point, rest @ ..] = &fields[..] else { return None };
    let (tags, described) = rest.split_at(rest.iter().position(|field| *field == b"-").unwrap_or(rest.len()));

    Some(Mount {
        id: str::from_utf8(id).ok()?.parse().ok()?,
        parent: str::from_utf8(parent).ok()?.parse().ok()?,
        device: text(device),
        root: unescape(root),
        point: unescape(point),
        is_shared: tags.iter().any(|tag| tag.starts_with(b"shared:")),
        file_system: text(described.get(1).copied().unwrap_or_default()),
        super_options: text(described.get(3).copied().unwrap_or_default()),
    })
}

fn text(field: &[u8]) -> String {
    String::from_utf8_lossy(field).into_owned()
}

/// Decodes a path, in which the kernel writes white space and backslashes as `\ooo`.
fn unescape(field: &[u8]) -> PathBuf {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut path = parts.next().unwrap_or_default().to_vec();
    for (digits, rest) in parts.filter_map(|part| part.split_at_checked(3)) {
        path.push(digits.iter().fold(0, |byte: u8, digit| byte << 3 | digit & 7));
        path.extend(rest);
    }
    OsString::from_vec(path).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tells_a_bind_onto_itself_from_other_mounts() {
        let table = b"1 0 8:1 /sub /var rw\n2 1 8:1 /sub/a\\040b\\134 /var/a\\040b\\134 rw\n3 1 8:1 /x /var/c rw\n4 1 8:2 /sub/d /var/d rw\n";
        let mounts = parse(table);

        assert_eq!(mounts[1].point, Path::new("/var/a b\\"));
        assert_eq!(
            mounts.iter().map(|mount| mount.is_self_bind(&mounts)).collect::<Vec<_>>(),
            [false, true, false, false]
        );
    }

    #[test]
    fn a_line_may_have_any_path_several_tags_and_no_source() {
        let expected = Mount {
            id: 36,
            parent: 35,
            device: "0:7".into(),
            root: "/a\\b".into(),
            point: OsString::from_vec(b"/c d\t\xff".to_vec()).into(),
            is_shared: true,
            file_system: "cgroup".into(),
            super_options: "rw,cpu".into(),
        };

        let table = b"36 35 0:7 /a\\134b /c\\040d\\011\xff rw master:1 shared:2 - cgroup  rw,cpu\n";
        assert_eq!(parse(table), [expected]);
    }
}
