//! A short description of the files that a repository should have, which shows when someone else has deleted any.

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;

/// The number of files and a digest of their names and sizes, by the first component of their paths.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Census(BTreeMap<String, (usize, String)>);

impl Census {
    pub(crate) fn of(files: &BTreeMap<String, u64>) -> Census {
        let mut parts: BTreeMap<&str, (usize, Sha256)> = BTreeMap::new();
        for (path, bytes) in files {
            let (count, hash) = parts.entry(path.split('/').next().unwrap_or_default()).or_default();
            *count += 1;
            hash.update(format!("{path} {bytes}\n"));
        }

        let finished =
            parts.into_iter().map(|(part, (count, hash))| (part.into(), (count, hex::encode(hash.finalize()))));
        Census(finished.collect())
    }

    /// The parts, such as `data`, that have fewer files in `found`.
    pub fn shrunk(&self, found: &Census) -> Vec<String> {
        let has_fewer = |part: &str, expected: usize| found.0.get(part).map_or(0, |(count, _)| *count) < expected;
        self.0.iter().filter(|(part, (count, _))| has_fewer(part, *count)).map(|(part, _)| part.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_change_differs_and_a_deletion_names_its_part() {
        let census = |paths: &str| Census::of(&paths.split_whitespace().map(|path| (path.into(), 1)).collect());
        let expected = census("config data/a data/b index/c");

        for (found, shrunk) in [
            ("config data/a index/c", "data"),
            ("", "config data index"),
            ("config data/a data/b data/d index/c", ""),
            ("config data/a data/d index/c", ""),
        ] {
            assert_ne!(expected, census(found));
            assert_eq!(expected.shrunk(&census(found)).join(" "), shrunk, "{found}");
        }
    }
}
