//! Finds the paths of its node in which a pod keeps data.

use crate::annotations::SERVICE_LABEL;
use crate::folders::Folder;
use k8s_openapi::api::core::v1::{Pod, VolumeMount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

/// Annotation of a PVC, a namespace or a pod that, if `true`, leaves its data out of backups and of their problems. On
/// a pod it concerns only paths of the node, and may instead list their mount points, separated by commas.
pub const NO_BACKUP: &str = "skiff.dev/no-backup";
/// Annotation of a Compose service's Service, with the comma-separated IDs of the folders that have existed. It
/// outlives their machine, and can only make the pods of its own namespace wait.
pub const USED_FOLDERS: &str = "skiff.dev/used-folders";
/// Beside [`USED_FOLDERS`]: a JSON list of the paths of those that need a backup. A pod that mounts a folder above one
/// cannot derive its ID.
pub const USED_PATHS: &str = "skiff.dev/used-folder-paths";

/// The folder of each node for the named volumes of global services, by namespace.
pub const NODE_VOLUMES: &str = "/var/lib/skiff-compose";
/// The folder of each node for the folders of restored copies, by namespace.
pub const COPIES: &str = "/var/lib/skiff-copies";

/// Paths that every node has, and that hold no data of the service.
const SYSTEM_PATHS: &str = "/dev /proc /sys /run /var/run /lib/modules /usr/bin /usr/lib /usr/share/zoneinfo \
    /etc/localtime /etc/timezone /etc/machine-id /etc/os-release /etc/passwd /etc/group /etc/ssl/certs";
/// Folders that belong to the machine, though one below them may hold data.
const MACHINE_FOLDERS: &str = "/bin /boot /etc /lib /sbin /tmp /usr /var /var/lib /var/log /var/tmp";
/// The agent serves these from its data directory.
const KUBELET_PATHS: &str = "/var/lib/kubelet /var/log/pods /var/log/containers";

pub fn is_system_path(path: &Path) -> bool {
    let is_listed = SYSTEM_PATHS.split(' ').any(|system| path.starts_with(system));
    (is_listed && !path.starts_with("/run/media")) || path.parent().is_none()
}

/// Whether a path of a node can be a folder.
pub fn may_hold_data(path: &Path) -> bool {
    path.is_absolute()
        && !path.components().any(|part| part == Component::ParentDir)
        && !is_system_path(path)
        && !MACHINE_FOLDERS.split(' ').any(|folder| path == Path::new(folder))
        && !KUBELET_PATHS.split(' ').any(|folder| path.starts_with(folder))
}

fn no_backup(metadata: &ObjectMeta) -> &str {
    metadata.annotations.as_ref().and_then(|annotations| annotations.get(NO_BACKUP)).map_or("", |value| value.trim())
}

/// Whether an object has [`NO_BACKUP`] for all of its data.
pub fn is_excluded(metadata: &ObjectMeta) -> bool {
    no_backup(metadata) == "true"
}

/// The Compose service that a pod belongs to.
pub fn service_of(pod: &Pod) -> Option<&str> {
    pod.metadata.labels.as_ref()?.get(SERVICE_LABEL).map(String::as_str)
}

/// A `hostPath` that a container mounts for writing.
#[derive(Clone, Debug, PartialEq)]
pub struct Mount {
    pub path: String,
    /// The pod's annotation specifies that it needs no backup.
    pub is_excluded: bool,
}

/// One container's mount of a `hostPath`.
pub struct ContainerMount<'p> {
    pub container: &'p str,
    pub mount: &'p VolumeMount,
    /// On the node.
    pub path: String,
    /// The pod's annotation specifies that it needs no backup.
    pub is_excluded: bool,
}

impl ContainerMount<'_> {
    pub fn is_written(&self) -> bool {
        self.mount.read_only != Some(true)
    }
}

/// Includes the read-only mounts, but not the paths of the system.
pub fn container_mounts(pod: &Pod) -> Vec<ContainerMount<'_>> {
    let Some(spec) = &pod.spec else { return Vec::new() };

    let mut found = Vec::new();
    for container in spec.containers.iter().chain(spec.init_containers.iter().flatten()) {
        for mount in container.volume_mounts.iter().flatten() {
            let volume = spec.volumes.iter().flatten().find(|volume| volume.name == mount.name);
            let Some(source) = volume.and_then(|volume| volume.host_path.as_ref()) else { continue };
            let path: PathBuf = Path::new(&source.path).components().collect();
            let is_special = matches!(source.type_.as_deref(), Some("Socket" | "CharDevice" | "BlockDevice"));
            if is_special || !may_hold_data(&path) {
                continue;
            }

            let mut listed = no_backup(&pod.metadata).split(',');
            let is_listed = listed.any(|target| Path::new(target.trim()) == Path::new(&mount.mount_path));
            let is_excluded = is_listed || is_excluded(&pod.metadata);
            found.push(ContainerMount {
                container: &container.name,
                mount,
                path: path.display().to_string(),
                is_excluded,
            });
        }
    }
    found
}

/// Each path once, without those of the system.
pub fn written_by(pod: &Pod) -> Vec<Mount> {
    let mut paths = BTreeMap::new();
    for mount in container_mounts(pod).into_iter().filter(ContainerMount::is_written) {
        *paths.entry(mount.path).or_insert(true) &= mount.is_excluded;
    }
    paths.into_iter().map(|(path, is_excluded)| Mount { path, is_excluded }).collect()
}

/// Whether the pods of a template would mount a folder, or a path inside it, unless they are tied to another node.
pub fn names_folder(template: &Pod, folder: &Folder) -> bool {
    let selector = template.spec.as_ref().and_then(|spec| spec.node_selector.as_ref());
    let node = selector.and_then(|labels| labels.get("kubernetes.io/hostname"));
    let mounts = container_mounts(template);

    node.is_none_or(|node| *node == folder.node)
        && mounts.iter().any(|mount| Path::new(&mount.path).starts_with(&folder.path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn a_template_names_the_folders_that_it_can_reach() {
        for (path, selector, expected) in [
            ("/srv/data", json!({"kubernetes.io/hostname": "n1"}), true),
            ("/srv/data/inner", json!({}), true),
            ("/srv/data", json!({"kubernetes.io/hostname": "n2"}), false),
            ("/srv/database", json!({}), false),
        ] {
            let spec = json!({
                "nodeSelector": selector,
                "containers": [{"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/d", "readOnly": true}]}],
                "volumes": [{"name": "v", "hostPath": {"path": path}}],
            });
            let template = skiff_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
            assert_eq!(names_folder(&template, &Folder::new("app", "n1", "/srv/data")), expected, "{path}");
        }
    }

    #[test]
    fn only_a_written_path_outside_the_system_holds_data() {
        for (path, is_read_only, annotation, expected) in [
            ("/srv/app/data", false, "", Some(("/srv/app/data", false))),
            ("/srv//app/./data/", false, "", Some(("/srv/app/data", false))),
            ("/var/lib/app", false, "false", Some(("/var/lib/app", false))),
            ("/srv/cache", false, "true", Some(("/srv/cache", true))),
            ("/srv/cache", false, "/other, /d/", Some(("/srv/cache", true))),
            ("/srv/data", false, "/other,/etc/shadow", Some(("/srv/data", false))),
            ("/srv/conf", true, "", None),
            ("/", false, "", None),
            ("/etc/", false, "", None),
            ("/run/app", false, "", None),
            ("/srv/../etc", false, "", None),
            ("/var/lib/kubelet/plugins", false, "", None),
        ] {
            let mount = json!({"name": "v", "mountPath": "/d", "readOnly": is_read_only});
            let spec = json!({
                "containers": [{"name": "c", "volumeMounts": [mount]}],
                "volumes": [{"name": "v", "hostPath": {"path": path}}, {"name": "unused", "hostPath": {"path": "/x"}}],
            });
            let pod = json!({"metadata": {"annotations": {NO_BACKUP: annotation}}, "spec": spec});

            let expected = expected.map(|(path, is_excluded)| Mount { path: path.into(), is_excluded });
            assert_eq!(written_by(&skiff_json::from_value(pod).unwrap()), Vec::from_iter(expected), "{path}");
        }
    }
}
