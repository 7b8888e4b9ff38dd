//! A private directory for the layers of an image, which disappears however the command ends.

use anyhow::Context as _;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;
use tempfile::TempDir;
use tokio::process::{Child, Command};

pub struct ScratchDir {
    dir: TempDir,
    /// Removes the directory when its input closes, which also happens when a signal kills this process.
    _cleaner: Option<Child>,
}

impl ScratchDir {
    /// Unless `TMPDIR` is set it is in `/var/tmp`, because `/tmp` is often in memory.
    pub fn create() -> anyhow::Result<ScratchDir> {
        let mut builder = tempfile::Builder::new();
        builder.prefix("skiff-image-").permissions(Permissions::from_mode(0o700));
        let created = match std::env::var_os("TMPDIR") {
            Some(_) => builder.tempdir(),
            None => builder.tempdir_in("/var/tmp").or_else(|_| builder.tempdir()),
        };
        let dir = created.context("creating a directory for the image's layers; set TMPDIR to a writable one")?;

        let mut cleaner = Command::new("/bin/sh");
        cleaner.args(["-c", r#"read -r line; rm -rf -- "$0""#]).arg(dir.path()).process_group(0).kill_on_drop(true);
        cleaner.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        // Without a shell, only a normal exit removes the directory.
        Ok(ScratchDir { dir, _cleaner: cleaner.spawn().ok() })
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }
}
