//! Decides which kept log files are deleted first.
//!
//! Oldest first would let one busy tenant push out all others' logs. The namespace that uses the most loses its oldest
//! file instead, so a namespace within an equal share of the limit loses nothing.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::SystemTime;

/// Bounds the inodes and the work of a request: a file counts as at least this fraction of the size limit.
const FILES_MAX: u64 = 4096;

#[derive(Clone, Debug, PartialEq)]
pub struct KeptFile {
    pub namespace: String,
    pub path: PathBuf,
    pub kept_at: SystemTime,
    pub attempt: u32,
    /// 0 for the newest file of a run.
    pub rotation: u32,
    pub bytes: u64,
}

/// What a file counts against the limit.
pub fn cost(file: &KeptFile, bytes_max: u64) -> u64 {
    file.bytes.max(bytes_max / FILES_MAX)
}

/// All files, in the order of their deletion. A run loses its beginning first.
pub fn deletion_order(mut files: Vec<KeptFile>, bytes_max: u64) -> Vec<KeptFile> {
    files.sort_by_key(|file| Reverse((file.kept_at, file.attempt, Reverse(file.rotation))));

    // From the newest file back, the sum is what the namespace uses when that file is its oldest.
    let mut used = BTreeMap::<String, u64>::new();
    let mut ranked = Vec::new();
    for file in files {
        let sum = used.entry(file.namespace.clone()).or_default();
        *sum += cost(&file, bytes_max).max(1);
        ranked.push((*sum, file));
    }

    ranked.sort_by_key(|(sum, file)| (Reverse(*sum), file.kept_at));
    ranked.into_iter().map(|(_, file)| file).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn file(name: &str, second: u64, rotation: u32, bytes: u64) -> KeptFile {
        let kept_at = SystemTime::UNIX_EPOCH + Duration::from_secs(second);
        KeptFile { namespace: name[..1].into(), path: name.into(), kept_at, attempt: 0, rotation, bytes }
    }

    fn order(files: Vec<KeptFile>, bytes_max: u64) -> Vec<String> {
        deletion_order(files, bytes_max).iter().map(|file| file.path.display().to_string()).collect()
    }

    #[test]
    fn the_largest_namespace_loses_its_oldest_file() {
        let files = vec![file("a1", 1, 0, 15), file("b3", 3, 0, 10), file("b2", 2, 0, 10), file("b2.1", 2, 1, 10)];
        assert_eq!(order(files, 100), ["b2.1", "b2", "a1", "b3"]);
    }

    #[test]
    fn many_tiny_files_count_as_much() {
        let tiny = (2..20).map(|second| file("b", second, 0, 1));
        let order = order(tiny.chain([file("a", 1, 0, 2500)]).collect(), FILES_MAX * 1000);
        assert_eq!(order.iter().position(|name| name == "a"), Some(16));
    }
}
