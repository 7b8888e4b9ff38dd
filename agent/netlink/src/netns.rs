//! Network namespace helpers. Work in another namespace runs on a dedicated thread, so the rest of the process is
//! unaffected.

use crate::{Error, Result};
use nix::sched::{CloneFlags, setns, unshare};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

/// Opens a namespace file such as `/proc/PID/ns/net`.
pub fn open(path: &Path) -> Result<File> {
    File::open(path).map_err(|error| Error::new(format!("open the network namespace {}", path.display()), error))
}

/// The network namespace of the calling thread.
pub fn current() -> Result<File> {
    open(Path::new("/proc/thread-self/ns/net"))
}

/// Creates a network namespace, which exists while a file, process or mount references it. Its loopback is down.
pub fn create() -> Result<File> {
    on_thread(|| {
        unshare(CloneFlags::CLONE_NEWNET)
            .map_err(|error| Error::new("create a network namespace (this needs root)", error))?;
        current()
    })
}

/// Runs `work` in a namespace and returns its result. Sockets that it opens stay in that namespace.
pub fn inside<T: Send>(namespace: BorrowedFd<'_>, work: impl FnOnce() -> T + Send) -> Result<T> {
    on_thread(|| {
        setns(namespace, CloneFlags::CLONE_NEWNET).map_err(|error| Error::new("enter a network namespace", error))?;
        Ok(work())
    })
}

/// [`inside`], for a namespace file.
pub fn inside_file<T: Send>(namespace: &File, work: impl FnOnce() -> T + Send) -> Result<T> {
    inside(namespace.as_fd(), work)
}

fn on_thread<T: Send>(work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    std::thread::scope(|scope| match scope.spawn(work).join() {
        Ok(result) => result,
        Err(panic) => std::panic::resume_unwind(panic),
    })
}

/// Sets a sysctl in the calling thread's namespace, such as `net/ipv4/ip_forward`.
pub fn set_parameter(name: &str, value: &str) -> Result<()> {
    let path = format!("/proc/sys/{name}");
    let write_error = |error: io::Error| Error::new(format!("write {value} to {path}"), error);
    if std::fs::read_to_string(&path).is_ok_and(|current_value| current_value.trim() == value) {
        return Ok(());
    }
    std::fs::write(&path, value).map_err(write_error)
}
