//! Selects the volumes that `skiff backup restore` puts into a data directory, and explains the fate of the others.

use anyhow::ensure;
use skiff_backup::Volume;

pub struct Selection<'a> {
    pub node: &'a str,
    /// The values of `--volume`. Without any, all volumes of the node are selected.
    pub names: &'a [String],
    /// Whether the volumes that exist on this machine are restored too.
    pub replaces: bool,
}

impl Selection<'_> {
    pub fn volumes<'v>(
        &self,
        volumes: &'v [Volume],
        exists: impl Fn(&Volume) -> bool,
    ) -> anyhow::Result<Vec<&'v Volume>> {
        let node = self.node;
        let mut local_volumes: Vec<_> =
            volumes.iter().filter(|volume| volume.node == node && volume.is_included()).collect();

        for name in self.names.iter().filter(|name| !skiff_restore::folder_names::is_name(name)) {
            ensure!(
                !volumes.iter().any(|volume| volume.is_replicated() && has_name(volume, name)),
                "{name} is a replicated volume; restore it on the running cluster with --volume NAMESPACE/CLAIM alone"
            );
            ensure!(
                local_volumes.iter().any(|volume| has_name(volume, name)),
                "the backup has no copy of the volume {name} of node {node}; try an older one from `skiff backup list`"
            );
        }

        local_volumes.retain(|volume| self.names.is_empty() || self.names.iter().any(|name| has_name(volume, name)));
        local_volumes.retain(|volume| self.replaces || !exists(volume));
        Ok(local_volumes)
    }
}

fn has_name(volume: &Volume, name: &str) -> bool {
    volume.name == name || volume.directory == name || volume.claim.as_deref() == Some(name)
}

pub fn volume_state(volume: &Volume, is_restored: bool, is_here: bool) -> String {
    match (is_restored, is_here, volume.is_included()) {
        (.., true) if volume.is_replicated() => "in the backup; see below".into(),
        _ if volume.is_replicated() => "not in the backup, so it is gone if that storage is lost".into(),
        (true, ..) => "restored".into(),
        (_, true, true) => "kept as it is on this machine; --volumes-only replaces it with the backup's".into(),
        (_, true, false) => "kept as it is on this machine".into(),
        (_, _, true) => {
            format!("if that machine is lost, restore it on its replacement with --volumes-only --node {}", volume.node)
        }
        _ => "not in the backup, so it is gone if that machine is lost".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_backup::VolumeCopy;

    #[test]
    fn only_the_nodes_own_copies_are_restored_and_present_data_only_on_request() {
        let volume = |name: &str, node: &str, copy| Volume {
            name: name.into(),
            claim: Some(format!("shop/{name}")),
            node: node.into(),
            copy,
            ..Volume::default()
        };
        let all = [
            volume("lost", "a", VolumeCopy::Consistent),
            volume("present", "a", VolumeCopy::WhileInUse),
            volume("failed", "a", VolumeCopy::Failed(String::new())),
            volume("elsewhere", "b", VolumeCopy::Consistent),
            volume("shared", "", VolumeCopy::Consistent),
        ];

        for (name, replaces, expected) in [
            (None, false, Ok("lost")),
            (None, true, Ok("lost present")),
            (Some("present"), true, Ok("present")),
            (Some("shop/lost"), true, Ok("lost")),
            (Some("shop:/srv/data"), true, Ok("")),
            (Some("failed"), true, Err("has no copy")),
            (Some("elsewhere"), true, Err("has no copy")),
            (Some("shop/shared"), true, Err("is a replicated volume")),
        ] {
            let names = Vec::from_iter(name.map(String::from));
            let selected = Selection { node: "a", names: &names, replaces }.volumes(&all, |one| one.name == "present");

            match expected {
                Ok(expected) => {
                    let selected: Vec<_> = selected.unwrap().iter().map(|volume| volume.name.as_str()).collect();
                    assert_eq!(selected.join(" "), expected);
                }
                Err(expected) => assert!(selected.unwrap_err().to_string().contains(expected), "{name:?}"),
            }
        }
    }
}
