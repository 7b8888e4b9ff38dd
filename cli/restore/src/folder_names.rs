//! Finds the Compose folders of a backup, and interprets the names that users give them.

use skiff_backup::{Backup, Volume};
use skiff_compose_proto::folders::Folder;

/// Each folder of a backup, with the state of its copy.
pub fn of(backup: &Backup) -> impl Iterator<Item = (&Folder, &Volume)> {
    backup.summary.folders.iter().filter_map(|copy| Some((copy.folder.as_ref()?, copy)))
}

/// Whether a value of `--volume` means a folder.
pub fn is_name(name: &str) -> bool {
    name.contains(':') || skiff_compose_proto::folders::is_id(name)
}

/// Explains that a folder which a user names is in the copy of one of the `known` ones.
pub fn part_of_outer(known: &[&Folder], name: &str) -> Option<String> {
    let (namespace, path) = name.split_once(':')?;
    let outer = known.iter().find(|outer| outer.contains(&Folder::new(namespace, &outer.node, path)))?;
    Some(format!(
        "the backup has {name} only as a part of the folder {outer}; --volume {outer} restores all of that folder"
    ))
}
