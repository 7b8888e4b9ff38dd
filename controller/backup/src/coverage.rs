//! Names what a backup or a schedule does not cover, each time with the way to cover it.

use crate::{Contents, Summary, Volume, VolumeCopy};
use skiff_compose_proto::folders::NO_BACKUP;
use skiff_routes::backup::{ClusterStatus, DataItem, REPLACE_NODE, Scope};

const NAMES_MAX: usize = 5;
const ADD_VOLUMES: &str = "run `skiff install server --backup-incremental` on one server";
const ADD_BUCKET: &str = "copy backups to a bucket with `skiff install server --backup-s3 URL --backup-recipient KEY`";

/// The first few names, on one line.
fn enumerate(names: impl Iterator<Item = String>) -> Option<String> {
    let names: Vec<_> = names.collect();
    let shown = names[..names.len().min(NAMES_MAX)].join(", ").replace(char::is_control, " ");
    match names.len().saturating_sub(NAMES_MAX) {
        _ if names.is_empty() => None,
        0 => Some(shown),
        hidden => Some(format!("{shown} and {hidden} more")),
    }
}

fn unsupported(names: String) -> String {
    format!("data that Skiff cannot copy: {names}; back it up with another tool, or move it to a local-path volume")
}

fn excluded(names: String) -> String {
    format!("{names}, as the annotation {NO_BACKUP} requests; remove that to include it")
}

impl Summary {
    /// What one backup lacks. `contents` is what its file has.
    pub fn gaps(&self, contents: Contents) -> Vec<String> {
        let names = |is_named: fn(&Volume) -> bool| {
            enumerate(self.data().filter(|volume| is_named(volume)).map(ToString::to_string))
        };
        let mut gaps = Vec::new();

        let left_out = names(|volume| volume.copy == VolumeCopy::NotRequested && !volume.is_excluded);
        gaps.extend(left_out.map(|names| {
            format!(
                "the data in volumes and Compose folders ({names}); pass --volumes to `skiff backup create FILE`, or \
                 {ADD_VOLUMES}"
            )
        }));
        let failed = names(|volume| matches!(volume.copy, VolumeCopy::Failed(_)));
        gaps.extend(failed.map(|names| format!("{names}, which could not be copied; fix that, and take a new backup")));
        gaps.extend(names(|volume| volume.is_excluded).map(excluded));
        gaps.extend(enumerate(self.unsupported.iter().cloned()).map(unsupported));

        let has_images = contents.images || self.image_snapshot.is_some();
        let images = if has_images { &self.missing_images } else { &self.images };
        gaps.extend(enumerate(images.iter().cloned()).map(|names| {
            format!("the registry's images ({names}); pass --images to `skiff backup create FILE`, or push them again")
        }));
        gaps
    }
}

/// The note for backups that never leave a machine.
pub fn same_machine_gap(machine: &str) -> String {
    format!("the loss of the machine {machine}, which has the only copy; keep one elsewhere, or {ADD_BUCKET}")
}

/// What one server's schedule lacks, whatever the cluster holds.
pub fn scope_gaps(scope: Scope, server: &str) -> Vec<String> {
    if scope.interval_seconds == 0 {
        return vec!["everything, because this server takes no scheduled backups; set --backup-interval".into()];
    }

    let mut gaps = Vec::new();
    if !scope.has_volumes {
        gaps.push(format!("the data in volumes and Compose folders; {ADD_VOLUMES}"));
    }
    if !scope.has_images {
        gaps.push("the registry's images; remove --backup-no-images".into());
    }
    gaps.push(unsupported("CSI and NFS volumes, and hostPath outside Compose".into()));
    gaps.extend((!scope.is_remote).then(|| same_machine_gap(server)));
    gaps
}

/// What the servers' schedules lack of the data that the cluster has now.
pub fn schedule_gaps(status: &ClusterStatus) -> Vec<String> {
    let scheduled: Vec<_> = status.servers.iter().filter_map(|server| Some((server, server.schedule()?))).collect();
    let names = |is_named: fn(&DataItem) -> bool| {
        enumerate(status.data.iter().filter(|item| is_named(item)).map(ToString::to_string))
    };
    let mut gaps = Vec::new();

    if !status.servers.iter().any(|server| server.is_scheduled()) {
        gaps.push("later changes, because no server takes scheduled backups; set --backup-interval".into());
    }
    if !scheduled.iter().any(|(_, scope)| scope.has_volumes) {
        let left_out = names(|item| !item.is_excluded && item.unsupported.is_none() && !item.is_node_deleted);
        gaps.extend(left_out.map(|names| format!("the data in volumes and Compose folders ({names}); {ADD_VOLUMES}")));
    }
    let stranded = names(|item| !item.is_excluded && item.is_node_deleted);
    gaps.extend(stranded.map(|names| format!("{names}, whose Node is deleted; {REPLACE_NODE}")));
    gaps.extend(names(|item| item.is_excluded).map(excluded));
    gaps.extend(names(|item| !item.is_excluded && item.unsupported.is_some()).map(unsupported));

    if !scheduled.is_empty() && !scheduled.iter().any(|(_, scope)| scope.has_images) {
        gaps.push("the registry's images; remove --backup-no-images".into());
    }
    let has_volumes = scheduled.iter().any(|(_, scope)| scope.has_volumes);
    let complete: Vec<_> = scheduled.iter().filter(|(_, scope)| scope.has_volumes == has_volumes).collect();
    if let [(server, scope)] = complete[..] {
        gaps.extend((!scope.is_remote).then(|| same_machine_gap(&server.server)));
    }
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_compose_proto::folders::Folder;

    #[test]
    fn a_backup_names_what_it_lacks() {
        let folder = |copy| Volume { copy, ..Volume::of_folder(Folder::new("app", "n1", "/srv/data")) };
        let with_folder = |volume| Summary { folders: vec![volume], ..Summary::default() };
        let with_image = Summary { images: vec!["web:1".into()], ..Summary::default() };

        for (summary, images, expected) in [
            (with_folder(folder(VolumeCopy::Consistent)), false, ""),
            (with_folder(folder(VolumeCopy::NotRequested)), false, "(app:/srv/data on node n1); pass --volumes"),
            (with_folder(folder(VolumeCopy::Failed(String::new()))), false, "could not be copied"),
            (with_folder(Volume { is_excluded: true, ..folder(VolumeCopy::NotRequested) }), false, NO_BACKUP),
            (Summary { unsupported: vec!["a/nfs\n".into(); 7], ..Summary::default() }, false, "a/nfs  and 2 more"),
            (with_image.clone(), false, "(web:1); pass --images"),
            (with_image, true, ""),
        ] {
            let gaps = summary.gaps(Contents { images, volumes: false });
            assert_eq!(gaps.len(), usize::from(!expected.is_empty()), "{gaps:?}");
            assert!(gaps.concat().contains(expected), "{gaps:?}");
        }
    }
}
