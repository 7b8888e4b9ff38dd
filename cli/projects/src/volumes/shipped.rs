//! Decides which edits of a writable bind mount may reach the PVC that stands in for it.
//!
//! Such a mount may hold configuration, which has to follow the project's folder, or data, which must not. Only a
//! comparison of three states tells them apart: this machine's files, the volume's, and those that were shipped.

use serde::{Deserialize, Serialize};
use skiff_compose::hash;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _};
use std::path::Path;

/// A larger mount is taken for data.
pub const BYTES_MAX: u64 = 16 << 20;
pub const FILES_MAX: usize = 2000;

/// The regular files, by their path in the volume.
pub type Files = BTreeMap<String, Content>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Content {
    hash: String,
    is_text: bool,
}

impl Content {
    fn of(bytes: &[u8]) -> Content {
        Content { hash: hash(bytes), is_text: !bytes.contains(&0) }
    }
}

/// What earlier commands have done with a volume.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Shipped {
    /// The files that it has received.
    pub copied: Files,
    /// The source at the last command. If it was not copied then, the user may have done that.
    pub seen: Files,
    /// The files that seem to have come from the volume to the source. They remain a service's data.
    pub fetched: BTreeSet<String>,
}

#[derive(Debug, PartialEq)]
pub enum Decision<'f> {
    Copy(Vec<&'f str>),
    /// With a file that could replace data, or mix with it.
    Keep(&'f str),
}

impl Shipped {
    /// The state of a volume that has just been filled.
    pub fn of(files: Files) -> Shipped {
        Shipped { copied: files.clone(), seen: files, fetched: BTreeSet::new() }
    }

    /// Notes the files that have the same new content on both sides. If nothing is known of the volume's past, its
    /// text counts as shipped.
    pub fn note_fetched(&mut self, local: &Files, volume: &Files) {
        for (name, content) in local.iter().filter(|(name, content)| volume.get(*name) == Some(content)) {
            let is_known = [self.copied.get(name), self.seen.get(name)].contains(&Some(content));
            let is_presumed = self.seen.is_empty() && content.is_text;
            if !is_known && !is_presumed {
                self.fetched.insert(name.clone());
            }
        }
    }

    /// If nothing is known of the volume's past, a service may have deleted the files that it lacks.
    pub fn note_deleted(&mut self, local: &Files, volume: &Files) {
        if self.seen.is_empty() {
            self.copied.extend(local.clone().into_iter().filter(|(name, _)| !volume.contains_key(name)));
        }
    }

    /// Copies all edits or none, because the files of a database only work together.
    pub fn decide<'f>(&self, local: &'f Files, volume: &Files, is_folder: bool) -> Decision<'f> {
        let is_unwritten = |name: &String| {
            let found = volume.get(name);
            let is_users = found.is_some() && [self.seen.get(name), local.get(name)].contains(&found);
            (found == self.copied.get(name) || is_users) && !self.fetched.contains(name)
        };
        // A database that is mounted as one file has its journal outside the volume.
        let may_have_data = !is_folder || !volume.keys().all(is_unwritten);

        let mut edited = Vec::new();
        for (name, content) in local {
            let is_unedited = self.copied.get(name) == Some(content) && volume.get(name) != self.seen.get(name);
            if is_unedited || volume.get(name) == Some(content) {
                continue;
            }

            let is_configuration = content.is_text && volume.contains_key(name);
            if !is_unwritten(name) || (may_have_data && !is_configuration) {
                return Decision::Keep(name);
            }
            edited.push(name.as_str());
        }
        Decision::Copy(edited)
    }
}

/// Reads a file, or the files below a folder. `None` if they exceed the limits.
pub fn read_local(source: &Path) -> io::Result<Option<Files>> {
    let own_name = if source.is_dir() { None } else { source.file_name() };
    let mut pending = vec![(source.canonicalize()?, Path::new(own_name.unwrap_or_default()).to_owned())];
    let mut files = Files::new();
    let mut bytes = 0;

    while let Some((path, name)) = pending.pop() {
        let metadata = path.symlink_metadata()?;
        if metadata.is_dir() {
            for entry in path.read_dir()? {
                let entry = entry?;
                pending.push((entry.path(), name.join(entry.file_name())));
            }
        } else if metadata.is_file() {
            bytes += metadata.len();
            if bytes > BYTES_MAX || files.len() == FILES_MAX {
                return Ok(None);
            }
            files.insert(name.to_string_lossy().into_owned(), Content::of(&std::fs::read(&path)?));
        }
    }
    Ok(Some(files))
}

/// Reads a tar archive of a volume, whose size the caller has bounded.
pub fn read_archive(archive: impl io::Read) -> io::Result<Files> {
    let mut files = Files::new();
    for entry in tar::Archive::new(archive).entries()? {
        let mut entry = entry?;
        let kind = entry.header().entry_type();
        if kind.is_file() || kind.is_hard_link() {
            let name = entry.path()?.to_string_lossy().trim_start_matches("./").to_owned();
            let mut bytes = Vec::new();
            entry.read_to_end(&mut bytes)?;
            files.insert(name, Content::of(&bytes));
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a name of one letter and the content, in which `#` is a binary byte.
    fn files(words: &str) -> Files {
        let file = |word: &str| (word[..1].to_owned(), Content::of(word[1..].replace('#', "\0").as_bytes()));
        words.split_whitespace().map(file).collect()
    }

    #[test]
    fn edits_arrive_unless_they_could_harm_data() {
        let copy = |names: &[&'static str]| Decision::Copy(names.to_vec());

        for (case, copied, seen, local, volume, expected) in [
            ("an edit", "a1", "a1", "a2", "a1", copy(&["a"])),
            ("a new picture", "a1", "a1", "a1 b#", "a1", copy(&["b"])),
            ("a checkout without a file", "a1 b1", "a1 b1", "a1", "a1 b1", copy(&[])),
            ("an edit beside data", "a1 b1", "a1 b1", "a2 b1", "a1 b9 c#", copy(&["a"])),
            ("both have written", "a1", "a1", "a2", "a9", Decision::Keep("a")),
            ("the service has deleted it", "a1", "a1", "a2", "", Decision::Keep("a")),
            ("a local database", "a1 b#1", "a1 b#1", "a2 b#2", "a1 b#1 c#", Decision::Keep("b")),
            ("a local upload", "a1", "a1", "a1 b1", "a1 c1", Decision::Keep("b")),
            ("an edit after cp", "a1", "a2", "a3", "a2", copy(&["a"])),
            ("a revert after cp", "a1", "a2", "a1", "a2", copy(&["a"])),
            ("an interrupted copy", "a1 b1", "a1 b1", "a2 b2", "a2 b1", copy(&["b"])),
            ("an unknown past", "", "", "a2", "a1", Decision::Keep("a")),
        ] {
            let shipped = Shipped { copied: files(copied), seen: files(seen), ..Shipped::default() };
            assert_eq!(shipped.decide(&files(local), &files(volume), true), expected, "{case}");
        }

        let database = Shipped::of(files("a#1"));
        assert_eq!(database.decide(&files("a#2"), &files("a#1"), false), Decision::Keep("a"));
    }

    #[test]
    fn a_volume_of_an_earlier_release_gets_no_deleted_file_back() {
        let mut shipped = Shipped::default();
        shipped.note_deleted(&files("a1 b1"), &files("a1"));
        assert_eq!(shipped.decide(&files("a1 b1"), &files("a1"), true), Decision::Keep("b"));

        shipped.seen = files("a1 b1");
        assert_eq!(shipped.decide(&files("a2 b1"), &files("a1"), true), Decision::Copy(vec!["a"]));
    }

    #[test]
    fn data_that_was_downloaded_is_not_replaced_from_another_checkout() {
        let mut shipped = Shipped::of(files("a1"));
        shipped.note_fetched(&files("a9"), &files("a9"));

        let later = Shipped { fetched: shipped.fetched, ..Shipped::of(files("a9")) };
        assert_eq!(later.decide(&files("a1"), &files("a9"), true), Decision::Keep("a"));
    }
}
