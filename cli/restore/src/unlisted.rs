//! Finds the Compose folders of a backup whose release neither copied nor listed them.
//!
//! Without a list, a restore would start their services on empty folders.

use crate::coverage;
use crate::objects::Objects;
use skiff_backup::{Backup, Volume};
use skiff_base::escape::Escape as _;
use skiff_client::kinds::{Decode as _, Pod};
use skiff_compose::{HOSTNAME, Place, Record};
use skiff_compose_proto::folders::{Folder, may_hold_data};
use skiff_json::Value;
use skiff_types::meta;
use std::collections::BTreeMap;
use std::path::Path;

/// The first release that lists folders.
const FIRST_RELEASE: [u32; 2] = [0, 4];
const RESOURCES: [&str; 4] = ["core/pods", "apps/deployments", "batch/jobs", "core/configmaps"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    /// A record or a pod template names it. A tenant can write those without the right to mount it.
    Named,
    /// A pod has passed admission, and has started with it.
    Mounted,
}

pub fn lists_folders(release: &str) -> bool {
    let numbers: Vec<u32> = release.split('.').take(2).map_while(|number| number.parse().ok()).collect();
    numbers.len() < 2 || numbers[..] >= FIRST_RELEASE[..]
}

/// The node and the path of each folder that an object shows.
fn folders_of(object: &Value) -> (Vec<(String, String)>, Evidence) {
    if Record::project_of(object).is_some() {
        // A damaged record must not prevent the restore of a cluster, and `skiff compose` reports it.
        let binds = Record::read(object).unwrap_or_default().binds.into_values();
        let on_nodes = binds.filter_map(|bind| match bind.place {
            Place::Node(node) if may_hold_data(&bind.source) => Some((node, bind.source.display().to_string())),
            _ => None,
        });
        return (on_nodes.collect(), Evidence::Named);
    }

    let pod = if meta::kind(object) == "Pod" { object } else { skiff_compose::template(object) };
    let node = pod["spec"]["nodeName"].as_str().or(pod["spec"]["nodeSelector"][HOSTNAME].as_str());
    let has_started = !matches!(meta::str_at(pod, &["status", "phase"]), "" | "Pending");
    let pod = Pod::decode_exact(pod.to_string().as_bytes())
        .ok()
        .filter(|pod| skiff_compose_proto::folders::service_of(pod).is_some());

    let mounts = pod.iter().flat_map(skiff_compose_proto::folders::written_by);
    let mounts = mounts.filter(|mount| !mount.is_excluded && !mount.path.ends_with(".sock"));
    let folders = mounts.filter_map(|mount| Some((node?.to_owned(), mount.path))).collect();
    (folders, if has_started { Evidence::Mounted } else { Evidence::Named })
}

/// Reports the folders of one namespace or of all, and lists those that pods have used as folders without a copy, for
/// which pods then wait. `dir` has the backup's snapshot and keys.
pub fn add_folders(backup: &mut Backup, dir: &Path, namespace: Option<&str>) -> anyhow::Result<()> {
    if lists_folders(&backup.manifest.version) || !backup.summary.folders.is_empty() {
        return Ok(());
    }

    let objects = Objects::open(dir)?;
    let scope = namespace.map(|name| format!("{name}/")).unwrap_or_default();
    let mut found = BTreeMap::new();
    for resource in RESOURCES {
        let prefix = format!("{resource}/{scope}");
        for path in objects.paths().filter(|path| path.starts_with(&prefix)) {
            let object = objects.get(path)?;
            let (folders, evidence) = folders_of(&object);
            for (node, path) in folders {
                let best = found.entry((meta::namespace(&object).to_owned(), node, path)).or_insert(evidence);
                *best = evidence.max(*best);
            }
        }
    }

    for ((namespace, node, path), evidence) in found {
        let folder = Folder::new(&namespace, &node, &path);
        let gap = format!(
            "the Compose folder {folder} on node {node}, because release {} copied no folders; if that machine has lost \
             it, copy its data there before its services start",
            backup.manifest.version
        );
        coverage::print([gap.one_line()]);

        let mut listed = backup.summary.folders.iter().filter_map(|volume| volume.folder.as_ref());
        if evidence == Evidence::Mounted && !listed.any(|outer| outer.contains(&folder)) {
            backup.summary.folders.push(Volume::of_folder(folder));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_before_0_4_list_no_folders() {
        let releases = ["0.2.0", "0.3.0+1496f05a", "0.4.0", "0.10.1", "1.0.0"];
        assert_eq!(releases.map(lists_folders), [false, false, true, true, true]);
    }
}
