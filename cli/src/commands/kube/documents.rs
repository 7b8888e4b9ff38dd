//! Reads manifest files into documents that record their file and line for error messages.
//!
//! Everything is read before any request, so a parse error leaves the cluster unchanged.

use anyhow::{Context as _, bail};
use skiff_api::manifest::{self, Document};
use std::io::Read as _;
use std::path::{Path, PathBuf};

/// Reads files, directories (.yaml, .yml and .json files in name order) and `-`, reporting all errors together.
pub fn read_all(paths: &[PathBuf], recursive: bool) -> anyhow::Result<Vec<Document>> {
    let mut documents = Vec::new();
    let mut problems = Vec::new();
    let mut take = |file: &str, text: &str| {
        for parsed in manifest::parse(file, text) {
            match parsed {
                Ok(document) => documents.push(document),
                Err(problem) => problems.push(problem),
            }
        }
    };
    for path in paths {
        if path.as_os_str() == "-" {
            let mut text = String::new();
            std::io::stdin().read_to_string(&mut text).context("reading stdin")?;
            take("stdin", &text);
            continue;
        }
        for file in files(path, recursive)? {
            let text = std::fs::read_to_string(&file).with_context(|| format!("reading {}", file.display()))?;
            take(&file.display().to_string(), &text);
        }
    }
    if !problems.is_empty() {
        bail!("{}", problems.join("\n"));
    }
    if documents.is_empty() {
        bail!("no objects found in {}", paths.iter().map(|p| p.display().to_string()).collect::<Vec<_>>().join(", "));
    }
    Ok(documents)
}

/// Expands a path to manifest files.
fn files(path: &Path, recursive: bool) -> anyhow::Result<Vec<PathBuf>> {
    let about = || format!("the path {:?} cannot be read", path.display().to_string());
    if !std::fs::metadata(path).with_context(about)?.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut entries: Vec<PathBuf> =
        std::fs::read_dir(path).with_context(about)?.map(|e| e.map(|e| e.path())).collect::<Result<_, _>>()?;
    entries.sort();
    let mut found = Vec::new();
    for entry in entries {
        let is_ours = entry.extension().is_some_and(|e| e == "yaml" || e == "yml" || e == "json");
        if entry.is_dir() {
            if recursive {
                found.extend(files(&entry, true)?);
            }
        } else if is_ours {
            found.push(entry);
        }
    }
    Ok(found)
}
