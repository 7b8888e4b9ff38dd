//! Finds the programs and the data that `tests/tools/install` provides. A scenario fails if one is missing.

use anyhow::{Context as _, ensure};
use std::path::PathBuf;

const ADVICE: &str = "run the scenarios with tests/run, or source the file env that tests/tools/install writes";

/// The value of a variable that names a tool.
pub fn variable(name: &str) -> anyhow::Result<String> {
    let value = std::env::var(name).ok().filter(|value| !value.is_empty());
    value.with_context(|| format!("{name} is not set: {ADVICE}"))
}

/// The colon-separated versions of a tool in a variable, oldest first.
pub fn versions(name: &str) -> anyhow::Result<Vec<String>> {
    Ok(variable(name)?.split_terminator(':').map(str::to_owned).collect())
}

/// The path of a program on `PATH`.
pub fn program(name: &str) -> anyhow::Result<PathBuf> {
    let folders = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&folders).map(|folder| folder.join(name)).find(|path| path.is_file());
    found.with_context(|| format!("{name} is not on PATH: {ADVICE}"))
}

/// Checks that a file or folder exists.
pub fn path(path: impl Into<PathBuf>) -> anyhow::Result<PathBuf> {
    let path = path.into();
    ensure!(path.exists(), "{} is missing: {ADVICE}", path.display());
    Ok(path)
}
