//! COMPAT(0.1): turns a server's data directory of format 1 into format 2.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt};
use std::path::Path;

/// Recursion limit, above the depth of the image store.
const DEPTH_MAX: u32 = 16;

/// Removes the group and other permissions that those versions left in the directory, except in its entry `spared`.
pub(super) fn restrict_permissions(dir: &Path, spared: Option<&str>, depth: u32) -> std::io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        let meta = entry.metadata()?;
        if spared.is_some_and(|name| entry.file_name() == name) {
            continue;
        }

        if meta.is_dir() && depth < DEPTH_MAX {
            skiff_runtime::private::dir(&path)?;
            restrict_permissions(&path, None, depth + 1)?;
        } else if meta.is_file() && meta.mode() & 0o077 != 0 {
            tracing::warn!(file = %path.display(), "the file was accessible to other users; restricted its permissions");
            std::fs::set_permissions(&path, PermissionsExt::from_mode(meta.mode() & 0o700))?;
        }
    }
    Ok(())
}

/// Format 2 encrypts Secrets and repacks images, which a release of format 1 cannot read and would delete. That release
/// ignores the `format` file, so the store gets a marker that it does check before the server starts.
pub(super) fn leave_format_1(store: &Path) -> anyhow::Result<()> {
    if skiff_store::has_data(store) {
        skiff_store::lock_out_old_releases(store)?;
        tracing::info!("upgraded the data directory to format 2; releases before 0.2 can no longer open it");
    }
    Ok(())
}
