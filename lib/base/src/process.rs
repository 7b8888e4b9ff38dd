//! Finds the running binary, in order to start it again.

use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

const RUNNING: &str = "/proc/self/exe";

/// Returns a command for the running binary. With `/proc`, it works even if the file was replaced or removed.
pub fn self_command() -> Command {
    let name = std::env::args_os().next().unwrap_or_else(|| "skiff".into());

    match (std::env::current_exe(), inode(Path::new(RUNNING))) {
        // Prefer the path, because it determines the process name.
        (Ok(path), running) if running.is_none() || running == inode(&path) => Command::new(path),
        (_, None) => Command::new(name),
        (_, Some(_)) => {
            let mut command = Command::new(RUNNING);
            command.arg0(name);
            command
        }
    }
}

fn inode(path: &Path) -> Option<(u64, u64)> {
    std::fs::metadata(path).ok().map(|file| (file.dev(), file.ino()))
}

/// The path of the `skiff` binary: the running one, unless a benchmark has called [`set_binary`].
pub fn binary() -> std::io::Result<PathBuf> {
    BINARY.get().cloned().map_or_else(std::env::current_exe, Ok)
}

static BINARY: OnceLock<PathBuf> = OnceLock::new();

pub fn set_binary(path: PathBuf) {
    let _ = BINARY.set(path);
}
