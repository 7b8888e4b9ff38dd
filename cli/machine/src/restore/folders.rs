//! Restores the folders of Compose projects on this machine, without a running cluster.

use super::unpack::unpack;
use anyhow::{Context as _, ensure};
use skiff_backup::Volume;
use skiff_compose_proto::folders::Folder;
use skiff_pods::{LocalFolders, folder_has_data};
use skiff_restore::data::Data;
use skiff_restore::folder_names::{is_name, of, part_of_outer};
use std::path::{Path, PathBuf};

/// The copies that are unpacked beside their folders. Those that are not installed are removed.
pub struct Staged<'b> {
    local: LocalFolders,
    copies: Vec<(&'b Folder, PathBuf)>,
    /// The other folders of this node.
    skipped: Vec<(&'b Folder, &'b Volume)>,
    /// Those that have no place here. One of them does not prevent the restore of a cluster.
    failures: Vec<String>,
}

/// Data on this machine is replaced only if the user names its folder.
fn should_unpack(has_copy: bool, is_named: bool, has_data: bool) -> bool {
    has_copy && (is_named || !has_data)
}

/// Unpacks the folders of `node` that have no data here. If there are `names`, it unpacks those, whatever they have.
pub async fn stage<'b>(data: &Data<'b>, data_dir: &Path, node: &str, names: &[String]) -> anyhow::Result<Staged<'b>> {
    let local_folders: Vec<_> = of(data.backup).filter(|(folder, _)| folder.node == node).collect();
    let known: Vec<_> =
        local_folders.iter().filter(|(_, copy)| copy.is_included()).map(|(folder, _)| *folder).collect();
    for name in names.iter().filter(|name| is_name(name)) {
        ensure!(
            known.iter().any(|folder| folder.has_name(name)),
            "{}",
            part_of_outer(&known, name).unwrap_or_else(|| format!(
                "the backup has no copy of the folder {name} of node {node}; see `skiff backup verify`, and try another"
            ))
        );
    }

    let local = LocalFolders::new(&data_dir.join("agent/volumes"));
    let mut staged = Staged { local, copies: Vec::new(), skipped: Vec::new(), failures: Vec::new() };
    for (folder, copy) in local_folders {
        let is_named = names.iter().any(|name| folder.has_name(name));
        if !names.is_empty() && !is_named {
            continue;
        }

        let has_data = folder_has_data(&folder.path).with_context(|| format!("reading {folder}"))?;
        if should_unpack(copy.is_included(), is_named, has_data) {
            staged.unpack(data, folder, copy).await.with_context(|| format!("unpacking {copy}"))?;
        } else {
            staged.skipped.push((folder, copy));
        }
    }
    Ok(staged)
}

impl<'b> Staged<'b> {
    async fn unpack(&mut self, data: &Data<'_>, folder: &'b Folder, copy: &Volume) -> anyhow::Result<()> {
        ensure!(nix::unistd::geteuid().is_root(), "restoring the owners of its files needs root");
        let staging = match self.local.stage(folder) {
            Ok(staging) => staging,
            Err(error) => {
                self.failures.push(format!("{folder}: {error}"));
                return Ok(self.local.await_data(folder).map(drop)?);
            }
        };

        self.copies.push((folder, staging.clone()));
        Ok(unpack(data.volume(copy).await?, &staging)?)
    }

    /// Whether the backup has no copy of any folder of this node.
    pub fn is_empty(&self) -> bool {
        self.copies.is_empty() && self.failures.is_empty() && !self.skipped.iter().any(|(_, copy)| copy.is_included())
    }

    /// Puts the copies in place, and makes the pods of the other folders wait if those have no data. Returns a line
    /// for each folder.
    pub fn install(&self) -> anyhow::Result<Vec<String>> {
        let mut lines = Vec::new();
        for (folder, staging) in &self.copies {
            let others = self.local.others_inside(folder).with_context(|| format!("reading {folder}"))?;
            let aside = self.local.install(folder, staging).with_context(|| format!("restoring {folder}"))?;
            let aside = aside.map(|aside| format!("; what was there is in {}", aside.display()));
            lines.push(format!("folder {folder}: restored{}", aside.unwrap_or_default()));
            lines.extend(
                others.iter().map(|other| format!("folder {other}: replaced too, because it is inside {folder}")),
            );
        }

        for (folder, copy) in self.skipped.iter().filter(|(_, copy)| !copy.is_excluded) {
            let state = match self.local.await_data(folder).with_context(|| format!("recording {folder}"))? {
                false => format!(
                    "not in the backup; its pods wait until you copy its data here, or run `skiff start-empty volume {}`",
                    folder.id()
                ),
                true if copy.is_included() => {
                    format!(
                        "kept as it is on this machine; --volumes-only --volume {folder} replaces it with the backup's"
                    )
                }
                true => "kept as it is on this machine".into(),
            };
            lines.push(format!("folder {folder}: {state}"));
        }
        Ok(lines)
    }

    pub fn check_complete(&self) -> anyhow::Result<()> {
        let failures = self.failures.join("; ");
        ensure!(
            failures.is_empty(),
            "all was restored except for {failures}; then repeat with --volumes-only --volume NAME"
        );
        Ok(())
    }
}

impl Drop for Staged<'_> {
    fn drop(&mut self) {
        for (_, staging) in self.copies.iter().filter(|(_, staging)| staging.exists()) {
            if let Err(error) = skiff_tree::remove_dir_all(staging) {
                eprintln!("warning: cannot remove {}: {error}", staging.display());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn present_data_stays_unless_its_folder_is_named() {
        for (situation, expected) in
            [("copy", true), ("copy data", false), ("copy data named", true), ("named", false), ("", false)]
        {
            let has = |word| situation.contains(word);
            assert_eq!(should_unpack(has("copy"), has("named"), has("data")), expected, "{situation}");
        }
    }
}
