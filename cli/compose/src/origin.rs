//! Decides whether a folder holds the project that is deployed under its name, or another project with that name.
//!
//! A project is named after its folder, so `shop/docker` and `blog/docker` would share their services and data. But a
//! second checkout, a moved folder and a folder for each release do hold the same project.

use crate::names::{dns_label, hash};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// Folder names that say nothing about the project in them.
const GENERIC_NAMES: &str = "app compose config deploy deployment dev docker docker-compose infra ops prod production \
    server src stack staging";
/// The words of which the name of a release's folder may consist, besides numbers and commit IDs.
const RELEASE_WORDS: &str = "blue build builds checkout current deploy deploys green latest new next old previous r rel \
    release releases rev t tmp v version versions z";

/// Where a project was deployed from.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Origin {
    pub dir: PathBuf,
    /// Empty if it is unknown.
    pub host: String,
    /// See [`repository_id`].
    pub repository: Option<String>,
}

/// Identifies a folder of a Git repository, whichever protocol and credentials the URL of its remote has.
pub fn repository_id(remote: &str, folder: &str) -> String {
    let remote = remote.trim_end_matches('/').trim_end_matches(".git").to_lowercase();
    // Viewers can read the result, so it must not depend on a password or token.
    let without_credentials = remote.strip_prefix("http").and_then(|url| url.rsplit_once('@'));
    let remote = without_credentials.map_or(remote.as_str(), |(_, rest)| rest);

    let name: Vec<_> = remote.rsplit(['/', ':']).take(2).collect();
    hash(format!("{}\n{folder}", name.join("/")))
}

fn folder_name(dir: &Path) -> String {
    dns_label(&dir.file_name().unwrap_or_default().to_string_lossy())
}

/// Whether a folder is named like `42`, `v2`, `2026-01-02T1300`, `3f9a2c1`, `shop-1.4` or `current`.
fn is_release_name(name: &str) -> bool {
    let name = name.to_lowercase();
    let is_hex = |part: &str| part.len() >= 7 && part.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_digit = |character: char| character.is_ascii_digit();

    let has_commit = name.split(['-', '_', '.']).any(is_hex);
    let has_date = name.split(|character| !is_digit(character)).any(|number| number.len() >= 4);
    let has_version = name.split('.').skip(1).any(|part| part.starts_with(is_digit)) || name.starts_with("tmp.");
    let mut words = name.split(|character: char| !character.is_alphabetic()).filter(|word| !word.is_empty());

    has_commit || has_date || has_version || words.all(|word| RELEASE_WORDS.split(' ').any(|known| known == word))
}

/// Whether two paths differ only in the names of releases.
fn differ_by_release(left: &Path, right: &Path) -> bool {
    let has_only_releases = |path: &Path, other: &Path| {
        path.ancestors().all(|folder| {
            let Some(name) = folder.file_name() else { return true };
            let is_in_releases = folder.parent().is_some_and(|parent| parent.ends_with("releases"));
            other.iter().any(|part| part == name) || is_in_releases || is_release_name(&name.to_string_lossy())
        })
    };
    has_only_releases(left, right) && has_only_releases(right, left)
}

impl Origin {
    /// `deployed_dir_exists` is whether this machine has the folder of `deployed`.
    pub fn is_other_project_than(&self, deployed: &Origin, deployed_dir_exists: bool) -> bool {
        let name = folder_name(&self.dir);
        // Folders with different names are one project only because the user has named it.
        let is_named_alike = self.dir != deployed.dir && name == folder_name(&deployed.dir);
        let has_moved = self.host == deployed.host && !deployed_dir_exists;
        if !is_named_alike || has_moved {
            return false;
        }

        if let (Some(repository), Some(deployed_repository)) = (&self.repository, &deployed.repository) {
            return repository != deployed_repository;
        }
        if differ_by_release(&self.dir, &deployed.dir) {
            return false;
        }

        // Another machine has its checkout under another path, but in a folder of the same name.
        let is_generic = GENERIC_NAMES.split(' ').any(|generic| generic == name);
        let has_other_parent = self.dir.parent().map(folder_name) != deployed.dir.parent().map(folder_name);
        deployed_dir_exists || (is_generic && has_other_parent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `HOST DIR [REMOTE]`.
    fn origin(text: &str) -> Origin {
        let words: Vec<_> = text.split(' ').collect();
        Origin {
            host: words[0].into(),
            dir: words[1].into(),
            repository: words.get(2).map(|url| repository_id(url, "")),
        }
    }

    #[test]
    fn only_an_unrelated_folder_of_the_same_name_is_another_project() {
        for (deployed, current, exists, expected) in [
            ("a /srv/shop/docker", "a /srv/shop/docker", true, false),
            ("a /srv/shop/docker", "a /srv/blog/docker", true, true),
            ("a /srv/shop/docker", "b /home/u/blog/docker", false, true),
            ("a /srv/site1/docker", "a /srv/site2/docker", true, true),
            ("a /srv/north/wordpress", "a /srv/south/wordpress", true, true),
            ("a /srv/shop/releases/1/docker", "a /srv/blog/releases/2/docker", true, true),
            ("a /srv/shop/docker git@h:o/shop", "b /ci/shop/docker git@h:o/blog", false, true),
            // Moved, or checked out again.
            ("a /srv/shop/docker", "a /srv/store/docker", false, false),
            ("a /srv/shop/docker", "b /home/u/shop/docker", false, false),
            ("a /srv/shop", "b /home/u/shop", false, false),
            ("a /x/docker git@h:o/Shop.git", "a /y/docker https://u:secret@h/o/shop/", true, false),
            ("a /x/docker https://u:one@h/shop", "a /y/docker https://u:two@h/shop", true, false),
            // A folder for each release.
            ("a /srv/releases/1", "a /srv/releases/2", true, false),
            ("a /srv/releases/alpha/docker", "a /srv/releases/beta/docker", true, false),
            ("a /srv/v1/shop", "a /srv/v2/shop", true, false),
            ("a /srv/shop-1.4/docker", "a /srv/shop-1.5/docker", true, false),
            ("a /srv/3f9a2c1/docker", "a /srv/current/docker", true, false),
            ("a /builds/17/shop", "a /builds/18/shop", true, false),
        ] {
            let is_other = origin(current).is_other_project_than(&origin(deployed), exists);
            assert_eq!(is_other, expected, "{current} after {deployed}");
        }
    }
}
