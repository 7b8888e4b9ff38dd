//! Divides the copy of a large directory into several layers, so that an edit replaces only one of them.
//!
//! The first layer has all directories. The others each add files to it and do not depend on one another. A file's
//! layer follows from its path and size, so the image does not depend on earlier builds, and keeps no deleted file.

use skiff_context::listing::checksum;
use skiff_context::tree::{Entry, Kind, Source};
use std::collections::HashMap;

const ENTRIES_MIN: usize = 4096;
const BYTES_MIN: u64 = 16 << 20;
const PARTS: usize = 32;
/// Files of this size are rarely edited, and have parts of their own.
const LARGE_FILE_BYTES: u64 = 1 << 20;
const LARGE_FILE_PARTS: usize = 8;
/// Leaves layers for the later steps.
const LAYERS_BELOW_MAX: usize = 48;
/// The files of a smaller directory stay together, because each layer repeats the directories of its files.
const TOGETHER_MAX: usize = 256;

pub fn is_worthwhile(sources: &[Source], layers_below: usize) -> bool {
    matches!(sources, [source] if source.entries.len() > 1 && is_much(&source.entries))
        && layers_below <= LAYERS_BELOW_MAX
}

fn parent_checksum(entry: &Entry) -> u32 {
    entry.below.parent().map_or(0, |parent| checksum(parent.as_os_str().as_encoded_bytes()))
}

fn path_checksum(entry: &Entry) -> u32 {
    checksum(entry.below.as_os_str().as_encoded_bytes())
}

fn is_much(entries: &[Entry]) -> bool {
    entries.len() >= ENTRIES_MIN || entries.iter().map(|entry| entry.bytes).fold(0, u64::saturating_add) >= BYTES_MIN
}

/// Returns the directories, and the parts with the other entries.
pub fn split(mut source: Source) -> (Source, Vec<Source>) {
    let mut entries = std::mem::take(&mut source.entries);
    let mut parts = vec![source.clone(); PARTS + LARGE_FILE_PARTS];
    source.entries.extend(entries.extract_if(.., |entry| entry.kind == Kind::Directory));
    for entry in entries.extract_if(.., |entry| entry.bytes >= LARGE_FILE_BYTES) {
        parts[PARTS + path_checksum(&entry) as usize % LARGE_FILE_PARTS].entries.push(entry);
    }

    let mut siblings = HashMap::<u32, usize>::new();
    for entry in &entries {
        *siblings.entry(parent_checksum(entry)).or_default() += 1;
    }

    let count = if is_much(&entries) { PARTS } else { 1 };
    for entry in entries {
        let parent = parent_checksum(&entry);
        let key = if siblings[&parent] > TOGETHER_MAX { path_checksum(&entry) } else { parent };
        parts[key as usize % count].entries.push(entry);
    }

    parts.retain(|part| !part.entries.is_empty());
    (source, parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_copy_is_split() {
        for (small, large, expected) in [(300, 0, None), (0, 1, None), (300, 1, Some(2)), (5000, 1, Some(PARTS + 1))] {
            let entry = |number: usize| Entry {
                path: "".into(),
                below: number.to_string().into(),
                kind: Kind::File(None),
                bytes: if number < small { 100 } else { BYTES_MIN },
                mode: 0,
                owner: (0, 0),
                modified: 0,
                shared: None,
            };
            let entries = (0..small + large).map(entry).collect();
            let source = Source { name: "".into(), parents: "".into(), is_directory: true, entries };

            let (_, parts) = split(source.clone());
            assert_eq!(parts.iter().map(|part| part.entries.len()).sum::<usize>(), small + large);
            assert_eq!(is_worthwhile(&[source], 1).then_some(parts.len()), expected, "{small} and {large}");
        }
    }
}
