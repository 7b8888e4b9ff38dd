//! Paths inside a root, such as those of an archive or a container.

use std::path::{Component, Path, PathBuf};

/// Normalizes a path lexically to a relative one without `.`, `..` and empty components.
pub fn clean(path: &Path) -> PathBuf {
    let mut clean = PathBuf::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => clean.push(name),
            Component::ParentDir => {
                clean.pop();
            }
            _ => {}
        }
    }
    clean
}
