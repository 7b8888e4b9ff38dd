//! Reads manifest files into documents that record their file and line for error messages.
//!
//! Everything is read before any request, so a parse error leaves the cluster unchanged.

use anyhow::{Context as _, bail};
use skiff_api::manifest::{self, Document};
use skiff_base::text;
use std::io::{IsTerminal as _, Read as _};
use std::path::{Path, PathBuf};

/// Reads files, directories (.yaml, .yml and .json files in name order) and `-`, reporting all errors together.
pub fn read_all(paths: &[PathBuf], recursive: bool) -> anyhow::Result<Vec<Document>> {
    let mut documents = Vec::new();
    let mut problems = Vec::new();
    let mut parse_file = |file: &str, text: &str| {
        for parsed in manifest::parse_leniently(file, text) {
            match parsed {
                Ok(document) => documents.push(document),
                Err(problem) => problems.push(problem),
            }
        }
    };

    for path in paths.iter().flat_map(|path| split_list(path)) {
        if path.as_os_str() == "-" {
            let mut bytes = Vec::new();
            std::io::stdin().read_to_end(&mut bytes).context("reading stdin")?;
            parse_file("stdin", &text::decode(&bytes).context("reading stdin")?);
            continue;
        }
        for file in manifest_files(&path, recursive)? {
            let text = text::read(&file).with_context(|| format!("reading {}", file.display()))?;
            parse_file(&file.display().to_string(), &text);
        }
    }

    let mut warnings: Vec<_> = documents.iter().filter_map(|document| document.warning.as_ref()).collect();
    warnings.dedup();
    // Scripts that were written for kubectl expect no output about repeated keys.
    warnings
        .retain(|warning| std::io::stderr().is_terminal() || !matches!(warning, manifest::Warning::RepeatedKey { .. }));
    for warning in &warnings {
        eprintln!("Warning: {warning}");
    }

    if !problems.is_empty() {
        bail!("{}", problems.join("\n"));
    }
    if documents.is_empty() {
        bail!(
            "no objects found in {}",
            paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ")
        );
    }
    Ok(documents)
}

/// Splits `a.yaml,b.yaml`, unless a file has that name.
fn split_list(path: &Path) -> Vec<PathBuf> {
    match path.to_str().filter(|_| !path.exists()) {
        Some(list) => list.split(',').map(PathBuf::from).collect(),
        None => vec![path.to_owned()],
    }
}

/// Expands a path to manifest files.
fn manifest_files(path: &Path, recursive: bool) -> anyhow::Result<Vec<PathBuf>> {
    if path.starts_with("https:") || path.starts_with("http:") {
        bail!("URLs are not supported; use `curl -fsSL {}` and pipe it to -f -", path.display());
    }
    let read_error = || format!("the path {:?} cannot be read", path.display().to_string());
    if !std::fs::metadata(path).with_context(read_error)?.is_dir() {
        return Ok(vec![path.to_owned()]);
    }

    let mut entries: Vec<PathBuf> = std::fs::read_dir(path)
        .with_context(read_error)?
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<Result<_, _>>()?;
    entries.sort();

    let mut manifests = Vec::new();
    for entry in entries {
        let is_manifest =
            entry.extension().is_some_and(|extension| extension == "yaml" || extension == "yml" || extension == "json");
        if entry.is_dir() {
            if recursive {
                manifests.extend(manifest_files(&entry, true)?);
            }
        } else if is_manifest {
            manifests.push(entry);
        }
    }
    Ok(manifests)
}
