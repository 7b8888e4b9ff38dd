//! `skiff compose cp`: copies files between this machine and a container, with the container's `tar`.

use super::containers::{self, Container};
use super::exec;
use super::objects::Objects;
use anyhow::{Context as _, bail, ensure};
use skiff_operations::exec::Input;
use std::fs::File;
use std::io::{self, Seek as _};
use std::path::{Path, PathBuf};

/// Copy files between a service's container and this machine
#[derive(clap::Args, Debug)]
pub struct CpArgs {
    /// SERVICE:PATH, a local path, or - for a tar archive on stdin; FOLDER/. copies only the content
    source: String,
    /// A local path, SERVICE:PATH, or - for a tar archive on stdout
    destination: String,
    /// Which replica, from 1 [default: from the first, or to all]
    #[arg(long)]
    index: Option<usize>,
    /// Keep the owners of the files
    #[arg(short, long)]
    archive: bool,
}

fn remote(argument: &str) -> Option<(&str, String)> {
    let (service, path) = argument.split_once(':').filter(|(service, _)| !service.contains('/'))?;
    Some((service, format!("/{}", path.trim_start_matches('/'))))
}

/// Splits a path into its folder and its last part, which is `.` for the content of a folder.
fn split(path: &str) -> (&str, &str) {
    match path.trim_end_matches('/').rsplit_once('/') {
        Some(("", name)) => ("/", name),
        Some(parts) => parts,
        None if path.starts_with('/') => ("/", "."),
        None => (".", path.trim_end_matches('/')),
    }
}

pub async fn run(objects: &Objects, args: CpArgs) -> anyhow::Result<()> {
    match (remote(&args.source), remote(&args.destination)) {
        (Some((service, path)), None) => {
            let container = containers::running(objects, service, args.index).await?.remove(0);
            let (dir, name) = split(&path);
            let mut archive = download(objects, &container, dir, name, u64::MAX).await?;
            if args.destination == "-" {
                io::copy(&mut archive, &mut io::stdout())?;
                return Ok(());
            }
            unpack(archive, name, &args).with_context(|| format!("writing {}", args.destination))
        }
        (None, Some((service, path))) => {
            let containers = containers::running(objects, service, args.index).await?;
            if args.source == "-" {
                ensure!(containers.len() == 1, "stdin can go to only one replica; choose it with --index");
                return extract(objects, &containers[0], &path, Box::new(io::stdin()), args.archive).await;
            }

            for container in &containers {
                let test = exec::stream(
                    objects,
                    container,
                    &["test", "-d", &path],
                    false,
                    Box::new(io::empty()),
                    &mut io::sink(),
                )
                .await?;
                let is_into = test["status"] == "Success" || (path.ends_with('/') && !Path::new(&args.source).is_dir());
                let (dir, name) = if is_into { (path.as_str(), split(&args.source).1) } else { split(&path) };
                upload(objects, container, Path::new(&args.source), dir, name, args.archive).await?;
            }
            Ok(())
        }
        _ => bail!("give exactly one of the two paths as SERVICE:PATH"),
    }
}

/// A file that accepts a limited number of bytes.
struct Limited {
    file: File,
    bytes_left: u64,
}

impl io::Write for Limited {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let left = self.bytes_left.checked_sub(bytes.len() as u64);
        self.bytes_left =
            left.ok_or_else(|| io::Error::other("its sparse files would fill the disk; delete or truncate them"))?;

        self.file.write_all(bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Returns a temporary archive of `name` in the container's folder `dir`.
pub async fn download(
    objects: &Objects,
    container: &Container,
    dir: &str,
    name: &str,
    bytes_max: u64,
) -> anyhow::Result<File> {
    let file = tempfile::tempfile().context("creating a temporary file")?;
    let mut archive = Limited { file, bytes_left: bytes_max };
    exec::check(objects, container, &["tar", "-cf", "-", "-C", dir, "--", name], Box::new(io::empty()), &mut archive)
        .await?;

    archive.file.rewind()?;
    Ok(archive.file)
}

pub async fn extract(
    objects: &Objects,
    container: &Container,
    dir: &str,
    archive: Input,
    keeps_owners: bool,
) -> anyhow::Result<()> {
    let flags = if keeps_owners { "-xpf" } else { "-xpof" };
    exec::check(objects, container, &["tar", flags, "-", "-C", dir], archive, &mut io::stderr()).await
}

/// Copies a file or folder to `name` in the container's folder `dir`. With the name `.`, that folder keeps its mode.
pub async fn upload(
    objects: &Objects,
    container: &Container,
    source: &Path,
    dir: &str,
    name: &str,
    keeps_owners: bool,
) -> anyhow::Result<()> {
    let reading = || format!("reading {}", source.display());
    let root = (source.canonicalize().with_context(reading)?, PathBuf::from(name));
    let (reader, writer) = io::pipe()?;
    let packing = tokio::task::spawn_blocking(move || pack(root, writer));

    let extracted = extract(objects, container, dir, Box::new(reader), keeps_owners).await;
    match packing.await? {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error).with_context(reading),
        _ => extracted,
    }
}

/// Archives a path under a name. Sockets and devices are left out.
fn pack(root: (PathBuf, PathBuf), output: impl io::Write) -> io::Result<()> {
    let mut archive = tar::Builder::new(output);
    archive.follow_symlinks(false);
    archive.sparse(false);

    let mut open = vec![root];
    while let Some((path, name)) = open.pop() {
        let kind = path.symlink_metadata()?.file_type();
        if name != Path::new(".") && (kind.is_dir() || kind.is_file() || kind.is_symlink()) {
            archive.append_path_with_name(&path, &name)?;
        }
        if kind.is_dir() {
            for entry in path.read_dir()? {
                let entry = entry?;
                open.push((entry.path(), name.join(entry.file_name())));
            }
        }
    }
    archive.finish()
}

/// The container wrote the archive, so it is unpacked aside, and only the requested entry is taken from it.
fn unpack(archive: File, name: &str, args: &CpArgs) -> anyhow::Result<()> {
    let (dir, new_name) = if Path::new(&args.destination).is_dir() {
        (args.destination.as_str(), name)
    } else {
        split(&args.destination)
    };
    ensure!(name != "..", "give the container's path without `..`");
    let staging = tempfile::tempdir_in(dir)?;
    let content = staging.path().join("content");

    let mut archive = tar::Archive::new(skiff_oci::TarGuard::new(archive));
    archive.set_preserve_ownerships(args.archive);
    archive.unpack(&content)?;
    Ok(merge(content.join(name).components().as_path(), &Path::new(dir).join(new_name))?)
}

/// Moves a file or folder, into the folder of its name if there is one. Links are never followed.
fn merge(from: &Path, to: &Path) -> io::Result<()> {
    if !from.symlink_metadata()?.is_dir() || !to.symlink_metadata().is_ok_and(|found| found.is_dir()) {
        return std::fs::rename(from, to);
    }
    from.read_dir()?.try_for_each(|entry| entry.and_then(|entry| merge(&entry.path(), &to.join(entry.file_name()))))
}
