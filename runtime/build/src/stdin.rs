//! Reads the context or the Dockerfile of a local build from standard input.

use crate::archive;
use crate::error::{Error, Result};
use std::fs::File;
use std::io::{self, Seek};
use std::path::{Path, PathBuf};

/// Returns the context directory and the Dockerfile, after storing the one that is `-` from stdin in `scratch`. A
/// context from stdin is a tar archive, or a Dockerfile without other files.
pub fn resolve_stdin(dir: &Path, dockerfile: Option<&Path>, scratch: &Path) -> Result<(PathBuf, Option<PathBuf>)> {
    let dash = Path::new("-");
    let stdin_path = scratch.join("stdin");
    let context_dir = scratch.join("context");
    let save = || {
        let mut file = File::options().read(true).write(true).create_new(true).open(&stdin_path)?;
        io::copy(&mut io::stdin(), &mut file)?;
        file.rewind().map(|()| file)
    };
    let unpack = || {
        let mut file = save()?;
        std::fs::create_dir(&context_dir)?;
        let is_archive = archive::is_archive(&mut file)?;
        if is_archive {
            archive::unpack(&file, &context_dir)?;
        }
        Ok(is_archive)
    };
    let stdin_error = |error: io::Error| Error::new(format!("read stdin: {error}"));

    match (dir == dash, dockerfile == Some(dash)) {
        (true, true) => Err(Error::new("stdin cannot be both the context and the Dockerfile")),
        (false, false) => Ok((dir.to_owned(), dockerfile.map(PathBuf::from))),
        (false, true) => save().map(|_| (dir.to_owned(), Some(stdin_path.clone()))).map_err(stdin_error),
        (true, false) => match (unpack().map_err(stdin_error)?, dockerfile) {
            (true, _) => Ok((context_dir.clone(), dockerfile.map(|name| context_dir.join(name)))),
            (false, None) => Ok((context_dir, Some(stdin_path))),
            (false, Some(_)) => Err(Error::new("with -f, the context on stdin must be a tar archive")),
        },
    }
}
