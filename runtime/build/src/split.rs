//! Divides the copy of a large directory into several layers, so that an edit replaces only one of them.
//!
//! The first layer has all directories. The others each add files to it and do not depend on one another. A file's
//! layer follows from its path, so the image does not depend on earlier builds, and keeps no deleted file.

use skiff_context::listing::checksum;
use skiff_context::tree::{Entry, Kind, Source};
use std::collections::HashMap;

const ENTRIES_MIN: usize = 4096;
const PARTS: usize = 24;
/// Leaves layers for the later steps.
const LAYERS_BELOW_MAX: usize = 48;
/// The files of a smaller directory stay together, because each layer repeats the directories of its files.
const TOGETHER_MAX: usize = 256;

pub fn is_worthwhile(sources: &[Source], layers_below: usize) -> bool {
    matches!(sources, [source] if source.entries.len() >= ENTRIES_MIN) && layers_below <= LAYERS_BELOW_MAX
}

fn parent_checksum(entry: &Entry) -> u32 {
    entry.below.parent().map_or(0, |parent| checksum(parent.as_os_str().as_encoded_bytes()))
}

/// Returns the directories, and the parts with the other entries.
pub fn split(mut source: Source) -> (Source, Vec<Source>) {
    let entries = std::mem::take(&mut source.entries);
    let mut siblings = HashMap::<u32, usize>::new();
    for entry in &entries {
        *siblings.entry(parent_checksum(entry)).or_default() += 1;
    }

    let mut parts = vec![source.clone(); PARTS];
    for entry in entries {
        if entry.kind == Kind::Directory {
            source.entries.push(entry);
            continue;
        }

        let parent = parent_checksum(&entry);
        let key = if siblings[&parent] > TOGETHER_MAX {
            checksum(entry.below.as_os_str().as_encoded_bytes())
        } else {
            parent
        };
        parts[key as usize % PARTS].entries.push(entry);
    }

    parts.retain(|part| !part.entries.is_empty());
    (source, parts)
}
