//! The bundle's file: a compressed tar archive with an index. All content is scrubbed as it is added.

use super::scrub::Scrubber;
use anyhow::{Context as _, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;
use skiff_base::escape::Escape as _;
use skiff_json::Value;
use std::io::Write as _;
use std::path::{Path, PathBuf};

const ROOT: &str = "skiff-bundle";

/// The archive stays in memory until it is complete, so an interrupted command leaves no file.
pub struct Archive {
    tar: tar::Builder<GzEncoder<Vec<u8>>>,
    scrubber: Scrubber,
    created: jiff::Timestamp,
    files: Vec<String>,
    missing: Vec<String>,
}

impl Archive {
    pub fn new(scrubber: Scrubber) -> Archive {
        let tar = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        Archive { tar, scrubber, created: jiff::Timestamp::now(), files: Vec::new(), missing: Vec::new() }
    }

    pub fn add_text(&mut self, path: &str, text: &str) -> anyhow::Result<()> {
        self.append(path, &self.scrubber.text(text))
    }

    pub fn add_json(&mut self, path: &str, mut value: Value) -> anyhow::Result<()> {
        self.scrubber.json(&mut value);
        self.append(path, &format!("{value:#}\n"))
    }

    /// Records in the index that something could not be collected, and why.
    pub fn note_missing(&mut self, line: &str) {
        self.missing.push(self.scrubber.text(line).one_line());
    }

    fn append(&mut self, path: &str, content: &str) -> anyhow::Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(self.created.as_second().unsigned_abs());

        self.files.push(path.to_owned());
        let appended = self.tar.append_data(&mut header, format!("{ROOT}/{path}"), content.as_bytes());
        appended.with_context(|| format!("adding {path} to the bundle"))
    }

    fn index(&self) -> String {
        let version = skiff_base::version::version();
        let missing = if self.missing.is_empty() { "nothing".into() } else { self.missing.join("\n  ") };
        format!(
            "Support bundle, created at {:.0} by skiff {version}. Start with doctor.txt.\n\n\
             Not collected:\n  {missing}\n\nFiles:\n  {}\n",
            self.created,
            self.files.join("\n  ")
        )
    }

    /// Writes a new file with mode 0600. Returns what could not be collected.
    pub fn save(mut self, path: &Path) -> anyhow::Result<Vec<String>> {
        self.files.sort();
        self.append("index.txt", &self.index())?;
        let bytes = self.tar.into_inner()?.finish()?;

        let mut file = tempfile::NamedTempFile::with_prefix_in(".skiff-bundle-", folder_of(path)?)?;
        file.write_all(&bytes)?;
        file.as_file().sync_all()?;
        file.persist_noclobber(path).map_err(|failure| failure.error)?;
        Ok(self.missing)
    }
}

/// Fails if the bundle could not be saved at `path`, so that the user does not wait in vain.
pub fn check_destination(path: &Path) -> anyhow::Result<()> {
    ensure!(path.symlink_metadata().is_err(), "{} exists; choose another file name", path.display());

    let folder = folder_of(path)?;
    tempfile::tempfile_in(&folder).with_context(|| format!("cannot create a file in {}", folder.display()))?;
    Ok(())
}

fn folder_of(path: &Path) -> anyhow::Result<PathBuf> {
    Ok(std::path::absolute(path)?.parent().context("the path has no file name")?.to_owned())
}

/// Turns a name that another machine chose into one path component.
pub fn component(name: &str) -> String {
    let name = name.replace(|character: char| !character.is_ascii_alphanumeric() && !"-.".contains(character), "_");
    if name.is_empty() || name.starts_with('.') { format!("_{name}") } else { name }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_appears_during_collection_is_not_replaced() {
        let dir = skiff_test_support::temp_dir("bundle");
        let path = dir.path().join("bundle.tar.gz");
        check_destination(&path).unwrap();

        std::fs::write(&path, "other").unwrap();
        assert!(Archive::new(Scrubber::default()).save(&path).is_err());
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "other");
        assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 1);
    }

    #[test]
    fn names_stay_inside_their_folder() {
        assert_eq!(["a-1.lan", "..", "../x", ""].map(component), ["a-1.lan", "_..", "_.._x", "_"]);
    }
}
