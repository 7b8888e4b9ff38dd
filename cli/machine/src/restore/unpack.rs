//! Writes the files of a volume, a folder or the registry to this machine.

use skiff_restore::data::Tree;
use std::io;
use std::path::Path;

/// Builds the tree at a new path.
pub fn unpack(tree: Tree, root: &Path) -> io::Result<()> {
    std::fs::create_dir_all(root.parent().unwrap_or(root))?;
    let unpack = |input: &mut dyn io::Read| skiff_tree::unpack(input, root, &|| Ok(()));
    tokio::task::block_in_place(|| skiff_tree::piped(|output| tree.send(output), unpack))
}
