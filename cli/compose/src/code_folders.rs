//! Recognizes a writable bind mount that holds code, when a project is deployed from a new folder for each release.
//!
//! A writable mount normally stays at its first path, because it may have data. It follows the project to the new
//! folder only if that loses nothing: no file was written to it, and the new folder has a newer edition of its files.

use std::io;
use std::path::Path;
use std::time::SystemTime;

/// A larger folder is taken for data.
const ENTRIES_MAX: usize = 100_000;

/// Whether a folder of code is as it was at `mounted_at`. One that cannot be read may have changed.
pub fn is_unwritten(folder: &Path, mounted_at: SystemTime) -> bool {
    is_new_edition(folder, folder, mounted_at).unwrap_or(false)
}

/// Whether `new` can take the place of `old`, which services have mounted since `mounted_at`.
pub fn is_new_edition(new: &Path, old: &Path, mounted_at: SystemTime) -> io::Result<bool> {
    let mut pending = vec![old.to_owned()];
    let mut entry_count = 0;
    let mut file_count = 0;
    let mut shared_count = 0;

    while let Some(path) = pending.pop() {
        let metadata = path.symlink_metadata()?;
        entry_count += 1;
        if entry_count > ENTRIES_MAX {
            return Ok(false);
        }

        if metadata.is_dir() {
            for entry in path.read_dir()? {
                pending.push(entry?.path());
            }
            continue;
        }

        // An unpacked file has an old modification time. Some file systems have no creation time.
        if metadata.modified()? > mounted_at || metadata.created().is_ok_and(|created| created > mounted_at) {
            return Ok(false);
        }

        // Files such as `.gitkeep` stand in a folder for data.
        let is_hidden = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        if !is_hidden {
            let counterpart =
                if path == old { new.to_owned() } else { new.join(path.strip_prefix(old).unwrap_or(&path)) };
            file_count += 1;
            shared_count += usize::from(counterpart.symlink_metadata().is_ok());
        }
    }

    Ok(shared_count > 0 && shared_count * 2 >= file_count)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn only_unwritten_files_that_the_new_release_has_too_are_code() {
        for (old_files, new_files, is_written, expected) in [
            ("app.py lib/a.py", "app.py lib/b.py", false, true),
            ("app.db", "app.db", true, false),
            ("README db/1 db/2", "README", false, false),
            (".gitkeep", ".gitkeep", false, false),
            ("app.py", "", false, false),
        ] {
            let dir = skiff_test_support::temp_dir("code");
            for (folder, names) in [("old", old_files), ("new", new_files)] {
                for path in names.split_whitespace().map(|name| dir.path().join(folder).join(name)) {
                    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                    std::fs::write(path, "").unwrap();
                }
            }

            let hour = Duration::from_secs(3600);
            let mounted_at = if is_written { SystemTime::now() - hour } else { SystemTime::now() + hour };
            let is_code = is_new_edition(&dir.path().join("new"), &dir.path().join("old"), mounted_at).unwrap();
            assert_eq!(is_code, expected, "{old_files}");
        }
    }
}
