//! The keys of objects. Field names are interned, so that parsing, cloning and dropping them allocates nothing.

use std::ops::Deref;
use std::sync::OnceLock;

/// The table is never cleared. Its size bounds the memory that clients can occupy with invented names.
const SLOTS: usize = 4096;
const PROBES_MAX: usize = 4;
const INTERNED_BYTES_MAX: usize = 40;

static INTERNED: [OnceLock<&'static String>; SLOTS] = [const { OnceLock::new() }; SLOTS];

#[derive(Clone)]
pub enum Name {
    Interned(&'static String),
    Owned(String),
}

impl Name {
    pub fn new(text: impl AsRef<str> + Into<String>) -> Name {
        intern(text.as_ref()).map_or_else(|| Name::Owned(text.into()), Name::Interned)
    }
}

fn intern(text: &str) -> Option<&'static String> {
    if text.len() > INTERNED_BYTES_MAX {
        return None;
    }
    let first = slot_of(text.as_bytes());
    (first..first + PROBES_MAX).find_map(|slot| {
        let slot = &INTERNED[slot % SLOTS];
        let occupy = || is_field_name(text).then(|| slot.get_or_init(|| Box::leak(Box::new(text.to_owned()))));
        slot.get().or_else(occupy).copied().filter(|interned| *interned == text)
    })
}

/// Whether it looks like a field of the API, or its entry in `managedFields`, rather than a label or a file name.
fn is_field_name(text: &str) -> bool {
    let name = text.strip_prefix("f:").unwrap_or(text);
    matches!(text, "." | "fieldsV1") || !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphabetic())
}

/// Hashes the length and both ends. A collision only costs an allocation.
fn slot_of(text: &[u8]) -> usize {
    let ends = match (text.first_chunk(), text.last_chunk()) {
        (Some(first), Some(last)) => u64::from_le_bytes(*first) ^ u64::from_le_bytes(*last).rotate_left(29),
        _ => text.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)),
    };
    ((ends ^ text.len() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SLOTS.ilog2())) as usize
}

impl Deref for Name {
    type Target = String;

    #[inline]
    fn deref(&self) -> &String {
        match self {
            Name::Interned(text) => text,
            Name::Owned(text) => text,
        }
    }
}

impl From<Name> for String {
    fn from(name: Name) -> String {
        match name {
            Name::Interned(text) => text.clone(),
            Name::Owned(text) => text,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_its_text_when_the_table_is_full() {
        let letters = |n: usize| n.to_string().bytes().map(|digit| char::from(digit - b'0' + b'a')).collect::<String>();
        let texts =
            ["", "app.kubernetes.io/name", "é"].map(String::from).into_iter().chain((0..3 * SLOTS).map(letters));
        let names: Vec<_> = texts.map(|text| (Name::new(text.as_str()), text)).collect();

        assert!(names.iter().all(|(name, text)| **name == *text));
        let interned = names.iter().filter(|(name, _)| matches!(name, Name::Interned(_))).count();
        assert!((SLOTS / 2..=SLOTS).contains(&interned), "{interned}");
        assert!(names[..3].iter().all(|(name, _)| matches!(name, Name::Owned(_))));
    }
}
