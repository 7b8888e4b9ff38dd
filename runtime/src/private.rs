//! Creates directories and files that only their owner can access. Unpacked images contain setuid programs, and records
//! contain pods' environments.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// The group and other permission bits.
const OTHERS: u32 = 0o077;

/// Creates a directory with mode 0700, and its missing parents. Open permissions are restricted with a warning.
/// COMPAT(0.1): format 1 left them open.
///
/// # Errors
/// Fails if it cannot be created or changed, or is not a directory.
pub fn dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    let mode = fs::metadata(path)?.mode();
    if mode & OTHERS != 0 {
        tracing::warn!(
            dir = %path.display(), mode = format!("{:o}", mode & 0o7777),
            "the directory was accessible to other users; restricted its permissions"
        );
        fs::set_permissions(path, PermissionsExt::from_mode(mode & 0o700))?;
    }
    Ok(())
}

/// Creates or replaces a file with mode 0600.
///
/// # Errors
/// As for [`fs::write`].
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    // An existing file would otherwise retain its mode.
    file.set_permissions(PermissionsExt::from_mode(0o600))?;
    file.write_all(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restricts_new_and_existing_paths() {
        let temp = skiff_test_support::temp_dir("private");
        let base = temp.path().join("base");
        let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o7777;
        let deep = base.join("a/b");
        dir(&deep).unwrap();

        assert_eq!((mode(&deep), mode(&base.join("a"))), (0o700, 0o700));
        fs::set_permissions(&deep, PermissionsExt::from_mode(0o2755)).unwrap();
        dir(&deep).unwrap();
        assert_eq!(mode(&deep), 0o700);

        let file = deep.join("f");
        fs::write(&file, "old").unwrap();
        fs::set_permissions(&file, PermissionsExt::from_mode(0o644)).unwrap();
        write(&file, b"new").unwrap();
        assert_eq!((mode(&file), fs::read_to_string(&file).unwrap().as_str()), (0o600, "new"));
        assert!(dir(&file).is_err());
    }
}
