//! Resolves the symbolic links in a volume's `subPath` as the host sees them, like a kubelet.
//!
//! The result is only a name. The caller opens it confined to the volume, so a link that changes meanwhile cannot lead
//! out of it.

use crate::sys;
use nix::fcntl::OFlag;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::path::{Component, Path, PathBuf};

/// The kernel's limit (path_resolution(7)).
const LINKS_MAX: usize = 40;

/// The path below the volume that `sub_path` names. It may not exist yet. `root` is the open `volume`.
pub fn resolve(volume: &Path, root: &impl AsRawFd, sub_path: &Path) -> io::Result<PathBuf> {
    let volume = follow_links(PathBuf::new(), volume, &mut 0)?;
    if let Ok(inside) = follow_links(volume.clone(), sub_path, &mut 0)?.strip_prefix(&volume) {
        return Ok(inside.to_owned());
    }

    // COMPAT(0.4): those helpers took the volume for the link's root and created the target there, so it may hold data.
    match sys::open_in_root(root.as_raw_fd(), sub_path, OFlag::O_PATH) {
        Ok(_) => Ok(sub_path.to_owned()),
        Err(error) if error.kind() == ErrorKind::NotFound => Err(io::Error::other(format!(
            "a symbolic link in the subPath {} leads out of the volume; use a relative link to a path inside it",
            sub_path.display()
        ))),
        Err(error) => Err(error),
    }
}

/// Appends `path` to `resolved` and replaces each link by its target. Missing components are kept.
fn follow_links(mut resolved: PathBuf, path: &Path, links: &mut usize) -> io::Result<PathBuf> {
    for part in path.components() {
        if part == Component::ParentDir {
            resolved.pop();
            continue;
        }

        let next = resolved.join(part);
        if !next.is_symlink() {
            resolved = next;
            continue;
        }

        *links += 1;
        if *links > LINKS_MAX {
            return Err(io::Error::from_raw_os_error(libc::ELOOP));
        }
        resolved = follow_links(resolved, &fs::read_link(next)?, links)?;
    }
    Ok(resolved)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn links_resolve_as_on_the_host_and_never_lead_out() {
        let temp = skiff_test_support::temp_dir("sub-path");
        let site = temp.path().join("site");
        let alias = temp.path().join("alias");
        fs::create_dir_all(site.join("releases/2")).unwrap();
        fs::create_dir(temp.path().join("site-2")).unwrap();
        symlink("site", &alias).unwrap();
        let root = fs::File::open(&site).unwrap();

        for (name, target, expected) in [
            ("absolute", site.join("releases/2"), Some("releases/2")),
            ("relative", "./releases/2".into(), Some("releases/2")),
            ("by-alias", alias.join("absolute"), Some("releases/2")),
            ("out-and-back", "../site/releases".into(), Some("releases")),
            ("parent-of-link", "absolute/..".into(), Some("releases")),
            ("missing", site.join("absolute/new"), Some("releases/2/new")),
            ("volume", site.clone(), Some("")),
            ("rooted-at-volume", "/releases/2".into(), Some("rooted-at-volume")),
            ("outside", temp.path().join("site-2"), None),
            ("up", "../site-2".into(), None),
            ("loop", "loop".into(), None),
        ] {
            symlink(target, site.join(name)).unwrap();
            for volume in [&site, &alias] {
                assert_eq!(resolve(volume, &root, Path::new(name)).ok(), expected.map(PathBuf::from), "{name}");
            }
        }
    }
}
