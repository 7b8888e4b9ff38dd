//! Tests of converting overlayfs upper directories to layer tars.

use super::*;
use nix::sys::stat::{Mode, SFlag, mknod};
use std::os::unix::fs::{chown, symlink};

struct Upper(skiff_test_support::TempDir);

impl Upper {
    fn new(name: &str) -> Upper {
        Upper(skiff_test_support::temp_dir(name))
    }

    fn tar(&self, newest: Option<i64>) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        LayerDiff { upper: self.0.path(), below: &|path| path == Path::new("old"), newest }.write(&mut out)?;
        Ok(out)
    }
}

#[test]
#[ignore = "needs root"]
fn diff_includes_all_changes() {
    skiff_test_support::require_root();

    let upper = Upper::new("all");
    let at = |name: &str| upper.0.path().join(name);
    for dir in ["old", "new"] {
        fs::create_dir(at(dir)).unwrap();
        xattrs::write(&at(dir), "trusted.overlay.opaque", b"y").unwrap();
    }

    fs::write(at("old/program"), "x").unwrap();
    fs::hard_link(at("old/program"), at("old/same")).unwrap();
    chown(at("old/program"), Some(7), Some(3_000_000)).unwrap();
    fs::set_permissions(at("old/program"), PermissionsExt::from_mode(0o4755)).unwrap();
    // CAP_NET_RAW, as setcap writes it.
    let capability = [1, 0, 0, 2, 0, 0x20, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    xattrs::write(&at("old/program"), "security.capability", &capability).unwrap();

    mknod(&at("gone"), SFlag::S_IFCHR, Mode::empty(), 0).unwrap();
    mknod(&at("null"), SFlag::S_IFCHR, Mode::from_bits_truncate(0o666), libc::makedev(1, 3)).unwrap();
    symlink("/etc/passwd", at("link")).unwrap();
    fs::write(at("new/line\nand more"), "").unwrap();
    let _socket = std::os::unix::net::UnixListener::bind(at("socket")).unwrap();

    let bytes = upper.tar(None).unwrap();
    let mut archive = tar::Archive::new(&bytes[..]);
    let mut lines = Vec::new();
    for entry in archive.entries().unwrap() {
        let mut entry = entry.unwrap();
        let attributes = entry.pax_extensions().unwrap().map_or(0, Iterator::count);
        let header = entry.header();
        let link = entry.link_name().unwrap().map(|link| format!(" -> {}", link.display())).unwrap_or_default();
        let (uid, gid, mode) = (header.uid().unwrap(), header.gid().unwrap(), header.mode().unwrap());
        lines.push(format!("{} {uid}:{gid} {mode:o} {attributes}{link}", entry.path().unwrap().display()));
    }

    let expected = [
        ".wh.gone 0:0 644 0",
        "link 0:0 777 0 -> /etc/passwd",
        "new 0:0 755 0",
        "new/line\nand more 0:0 644 0",
        "null 0:0 644 0",
        "old 0:0 755 0",
        "old/.wh..wh..opq 0:0 644 0",
        "old/program 7:3000000 4755 1",
        "old/same 7:3000000 4755 0 -> old/program",
    ];
    assert_eq!(lines, expected);
    // The directory matches the tar on any base.
    assert_eq!([at("old"), at("new")].map(|dir| xattrs::is_opaque(&dir).unwrap()), [true, false]);
}

#[test]
#[ignore = "needs root"]
fn tar_is_reproducible() {
    skiff_test_support::require_root();

    let one = Upper::new("one");
    let other = Upper::new("other");
    for (upper, names) in [(&one, ["a", "b", "c"]), (&other, ["c", "a", "b"])] {
        for name in names {
            fs::create_dir(upper.0.path().join(name)).unwrap();
            fs::write(upper.0.path().join(name).join("f"), name).unwrap();
        }
    }

    let epoch = Some(1_000_000_000);
    assert_eq!(one.tar(epoch).unwrap(), other.tar(epoch).unwrap());
    // The files now have the times that the layer records.
    assert_eq!(fs::metadata(one.0.path().join("a/f")).unwrap().mtime(), 1_000_000_000);

    fs::write(one.0.path().join(".wh.x"), "").unwrap();
    assert!(one.tar(epoch).unwrap_err().to_string().contains("rename the file"));
}
