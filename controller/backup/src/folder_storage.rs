//! The files of a restic repository in the backup folder.

use crate::disk::drop_cache;
use crate::{DiskThreshold, NewFile, RepositoryFiles, SparingFile};
use bytes::Bytes;
use skiff_restic::{PACKS, Storage, WHOLE_FILE};
use std::fs::{self, DirBuilder, DirEntry, File};
use std::io::{self, BufWriter, Write as _};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::{Path, PathBuf};

pub struct FolderStorage {
    /// The backup folder, which has `dir` below it.
    pub folder: PathBuf,
    pub dir: PathBuf,
    pub threshold: Option<DiskThreshold>,
}

fn if_exists<T>(path: &Path, result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
        Ok(value) => Ok(Some(value)),
    }
}

fn files_below(dir: &Path, visit: &mut dyn FnMut(DirEntry) -> io::Result<()>) -> io::Result<()> {
    for entry in if_exists(dir, fs::read_dir(dir))?.into_iter().flatten() {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            files_below(&entry.path(), visit)?;
        } else {
            visit(entry)?;
        }
    }
    Ok(())
}

fn create_synced(dir: &Path) -> io::Result<()> {
    let Some(parent) = dir.parent().filter(|_| !dir.is_dir()) else { return Ok(()) };
    create_synced(parent)?;
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    File::open(parent)?.sync_all()
}

impl Storage for FolderStorage {
    fn list(&self, dir: &str) -> io::Result<Vec<(String, u64)>> {
        let mut files = Vec::new();
        files_below(&self.dir.join(dir), &mut |entry| {
            let name = entry.file_name().to_string_lossy().into_owned();
            let metadata = if_exists(&entry.path(), entry.metadata())?.filter(|_| !name.starts_with('.'));
            files.extend(metadata.map(|metadata| (name, metadata.len())));
            Ok(())
        })?;
        Ok(files)
    }

    fn read(&self, path: &str, range: Range<u64>) -> io::Result<Option<Bytes>> {
        let path = self.dir.join(path);
        let read = File::open(&path).and_then(|file| {
            // A whole file is read to check it, which its cached pages would not do.
            if range == WHOLE_FILE {
                drop_cache(&file)?;
            }

            let mut bytes = vec![0; range.end.min(file.metadata()?.len()).saturating_sub(range.start) as usize];
            file.read_exact_at(&mut bytes, range.start).map(|()| bytes.into())
        });
        if_exists(&path, read)
    }

    fn write(&self, path: &str, parts: Vec<Bytes>) -> io::Result<()> {
        let with_causes = |error| io::Error::other(format!("{error:#}"));
        let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
        let parent = self.dir.join(parent);
        create_synced(&parent)?;
        let file = NewFile::create(&parent, name).map_err(with_causes)?;

        // A prune needs to write an index to free space.
        let output: Box<dyn io::Write> = if path.starts_with(PACKS) {
            Box::new(SparingFile { file: &file, threshold: self.threshold.as_ref() })
        } else {
            Box::new(&file)
        };
        let mut output = BufWriter::with_capacity(NewFile::WRITE_BYTES, output);
        parts.iter().try_for_each(|part| output.write_all(part))?;
        output.flush()?;
        drop(output);

        file.finish(&parent.join(name)).map_err(with_causes)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let path = self.dir.join(path);
        if_exists(&path, fs::remove_file(&path)).map(drop)
    }
}

impl RepositoryFiles for FolderStorage {
    fn remove_unfinished(&self) -> io::Result<()> {
        files_below(&self.dir, &mut |entry| match entry.path().extension() {
            Some(extension) if extension == "unfinished" => fs::remove_file(entry.path()),
            _ => Ok(()),
        })
    }

    fn remove_all(&self) -> io::Result<()> {
        if_exists(&self.dir, fs::remove_dir_all(&self.dir))?;

        for parent in self.dir.ancestors().skip(1).take_while(|parent| *parent != self.folder) {
            // It has other repositories.
            if fs::remove_dir(parent).is_err() {
                break;
            }
        }
        Ok(())
    }
}
