//! Serves the files of a server's backup folder, so that a workstation can verify and restore its backups.
//!
//! Others may be able to write to that folder, as on a file server. So each component of a path is opened from its
//! parent's descriptor, and none may be a symbolic link.

use crate::messaging::relay;
use crate::messaging::response::Reply;
use crate::messaging::router::Call;
use crate::state::features::Backups;
use axum::body::Body;
use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::Mode;
use skiff_api::status::Status;
use skiff_routes::Stream;
use skiff_routes::backup::{FileRange, Folder, FolderEntry, STORED_FILE, STORED_FOLDER};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind, Seek as _, SeekFrom};
use std::os::fd::AsRawFd as _;
use std::path::{Component, Path};
use tokio::io::AsyncReadExt as _;
use tokio_util::io::ReaderStream;

const USER: &str = "system:skiff-backup";
const CHUNK_BYTES: usize = 256 << 10;
/// A repository's files are six levels deep.
const DEPTH_MAX: usize = 32;

pub(super) async fn read(call: Call<Backups, FileRange, String>) -> Result<Reply<Stream>, Status> {
    let Call { server, parameters: name, request, .. } = call;
    if name != server.options.name {
        return relay::request(&server, &name, USER, &STORED_FILE.at(&name), &request).await;
    }

    let FileRange { path, offset, length } = request;
    let file = on_disk(&name, path, move |path| open_file(&server.options.backup.dir, path, offset)).await?;
    let content = tokio::fs::File::from_std(file).take(length.unwrap_or(u64::MAX));
    Ok(Reply::stream("application/octet-stream", Body::from_stream(ReaderStream::with_capacity(content, CHUNK_BYTES))))
}

pub(super) async fn list(call: Call<Backups, Folder, String>) -> Result<Reply<Vec<FolderEntry>>, Status> {
    let Call { server, parameters: name, request, .. } = call;
    if name != server.options.name {
        return relay::request(&server, &name, USER, &STORED_FOLDER.at(&name), &request).await;
    }

    Ok(Reply::json(&on_disk(&name, request.path, move |path| files_below(&server.options.backup.dir, path)).await?))
}

async fn on_disk<T: Send + 'static>(
    server: &str,
    path: String,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, Status> {
    let action = format!("cannot read {path} on server {server}");
    let result = tokio::task::spawn_blocking(move || work(path.as_ref())).await.map_err(Status::internal_error)?;

    result.map_err(|error| match error.kind() {
        ErrorKind::NotFound => {
            Status::failure(410, "Gone", format!("{action}: there is no such file; see `skiff backup list`"))
        }
        ErrorKind::InvalidInput | ErrorKind::NotADirectory => Status::bad_request(format!("{action}: {error}")),
        _ => Status::failure(500, "InternalError", format!("{action}: {error}")),
    })
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, reason)
}

fn open_child(parent: &File, name: &OsStr) -> io::Result<File> {
    // Without O_NONBLOCK, a FIFO would block the thread.
    let flags = OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_NOCTTY | OFlag::O_CLOEXEC;
    match openat(parent, name, flags, Mode::empty()) {
        Err(Errno::ELOOP) => Err(invalid("the path has a symbolic link; run the command on that server")),
        opened => Ok(opened?.into()),
    }
}

fn open_below(root: &Path, path: &Path) -> io::Result<File> {
    let relative = path.strip_prefix(root).unwrap_or(path);
    if !relative.components().all(|component| matches!(component, Component::Normal(_))) {
        return Err(invalid(&format!("it is not in the backup folder {}", root.display())));
    }

    relative.iter().try_fold(File::open(root)?, |parent, name| open_child(&parent, name))
}

fn open_file(root: &Path, path: &Path, offset: u64) -> io::Result<File> {
    let mut file = open_below(root, path)?;
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(invalid("it is not a file"));
    }

    file.seek(SeekFrom::Start(offset.min(metadata.len())))?;
    Ok(file)
}

/// Retention may delete files at any time.
fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn files_below(root: &Path, path: &Path) -> io::Result<Vec<FolderEntry>> {
    let mut files = Vec::new();
    if let Some(folder) = if_exists(open_below(root, path))? {
        collect(&folder, "", &mut files)?;
    }

    files.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(files)
}

fn collect(folder: &File, prefix: &str, files: &mut Vec<FolderEntry>) -> io::Result<()> {
    if prefix.matches('/').count() > DEPTH_MAX {
        return Err(invalid("its folders are nested too deeply"));
    }

    for entry in std::fs::read_dir(format!("/proc/self/fd/{}", folder.as_raw_fd()))? {
        let entry = entry?;
        let name = entry.file_name();
        if name.as_encoded_bytes().starts_with(b".") {
            continue;
        }

        let Some(metadata) = if_exists(entry.metadata())? else { continue };
        let path = format!("{prefix}{}", name.display());
        if metadata.is_file() {
            files.push(FolderEntry { path, bytes: metadata.len() });
        } else if metadata.is_dir()
            && let Some(child) = if_exists(open_child(folder, &name))?
        {
            collect(&child, &format!("{path}/"), files)?;
        }
    }
    Ok(())
}
