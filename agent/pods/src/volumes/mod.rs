//! Resolves a pod's volumes to node paths and creates their directories.
//!
//! Secrets and tokens are on a tmpfs in the pod's helper, so they never reach the disk and are destroyed with the pod.

pub mod mount_options;
pub mod var_log;

use crate::objects::{Key, ObjectMap};
use k8s_openapi::api::core::v1::{HostPathVolumeSource, PersistentVolume, Pod, Volume};
use skiff_csi::convert::is_block;
use skiff_runtime::Tmpfs;
use skiff_storage::local_volumes::LocalVolume;
use skiff_types::quantity::Quantity;
use skiff_volumes::{KubeletDir, MountSpec};
use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use var_log::VarLog;

/// The location and content source of a volume.
#[derive(Debug, Clone, PartialEq)]
pub struct ResolvedVolume {
    /// The volume name in the pod spec.
    pub name: String,
    /// A host path, or a path in the helper's namespace for in-memory volumes.
    pub path: PathBuf,
    /// Set for in-memory volumes.
    pub tmpfs: Option<Tmpfs>,
    pub content: VolumeContent,
    /// Read-only regardless of the container's mount.
    pub read_only: bool,
    /// The `mountOptions` of a volume that is a node directory.
    pub options: Vec<String>,
}

impl ResolvedVolume {
    /// Whether the volume is a directory that is removed with its pod.
    pub fn is_ephemeral(&self) -> bool {
        matches!(self.content, VolumeContent::Empty | VolumeContent::Files)
    }

    /// Whether its `volumeMode` is Block.
    pub fn is_device(&self) -> bool {
        match &self.content {
            VolumeContent::Mounted(mount_spec) => mount_spec.is_block(),
            other => matches!(other, VolumeContent::Device(_)),
        }
    }
}

/// The base directories and bindings used to resolve volumes.
#[derive(Clone, Copy)]
pub struct VolumeRoots<'a> {
    /// The pod's directory for ephemeral volumes.
    pub own: &'a Path,
    /// The node's directory for persistent volumes.
    pub persistent: &'a Path,
    /// The kubelet directory, for CSI and NFS mounts.
    pub kubelet: &'a KubeletDir,
    pub var_log: &'a VarLog,
    /// The node's name.
    pub node: &'a str,
    /// Bound volumes, keyed by PVC.
    pub volumes: &'a ObjectMap<PersistentVolume>,
}

/// The source of a volume's content.
#[derive(Debug, Clone, PartialEq)]
pub enum VolumeContent {
    /// An `emptyDir`.
    Empty,
    /// A `hostPath`.
    Host(HostPathVolumeSource),
    /// A `local` volume's directory.
    Local(HostPathVolumeSource),
    /// A host block device that is reserved for pods.
    Device(HostPathVolumeSource),
    /// A CSI or NFS volume, mounted on the node for this pod.
    Mounted(MountSpec),
    /// Files projected from API objects.
    Files,
    /// A `local-path` directory that persists across pods.
    Persistent,
    /// An image volume: its reference, or its ID once pulled.
    Image(String),
}

/// Resolves all volumes of a pod.
pub fn resolve_all(pod: &Pod, roots: VolumeRoots<'_>) -> Result<Vec<ResolvedVolume>, String> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.map(|volume| resolve(pod, volume, roots)).collect()
}

/// The PVC behind a volume, and whether it is read-only.
pub fn claim(pod: &Pod, volume: &Volume) -> Option<(Key, bool)> {
    let namespace = pod.metadata.namespace.clone().unwrap_or_default();
    if let Some(source) = &volume.persistent_volume_claim {
        return Some(((namespace, source.claim_name.clone()), source.read_only.unwrap_or(false)));
    }
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    volume.ephemeral.as_ref().map(|_| ((namespace, format!("{name}-{}", volume.name)), false))
}

/// The PVCs behind all volumes of a pod.
pub fn claims(pod: &Pod) -> impl Iterator<Item = Key> {
    let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default();
    volumes.iter().filter_map(|volume| Some(claim(pod, volume)?.0))
}

/// Resolves a PVC-backed volume.
fn resolve_claim(
    pod: &Pod,
    volume: &Volume,
    (key, read_only): (Key, bool),
    roots: VolumeRoots<'_>,
) -> Result<ResolvedVolume, String> {
    let bound = roots.volumes.get(&key).ok_or_else(|| {
        format!(
            "the claim {:?} has no volume yet; see `kubectl describe pvc {} -n {}` for the reason",
            key.1, key.1, key.0
        )
    })?;

    let options = bound.spec.as_ref().and_then(|spec| spec.mount_options.clone()).unwrap_or_default();
    let resolve = |path: PathBuf, content| ResolvedVolume {
        options,
        name: volume.name.clone(),
        path,
        tmpfs: None,
        content,
        read_only,
    };

    let name = bound.metadata.name.as_deref().unwrap_or_default();
    if let Some(local) = LocalVolume::of(bound) {
        if local.node != roots.node {
            return Err(format!("the volume {name:?} is on node {}, and the pod was bound to this one", local.node));
        }
        return Ok(resolve(roots.persistent.join(local.directory), VolumeContent::Persistent));
    }

    if let Some(mount_spec) = MountSpec::of_claim(bound) {
        return Ok(resolve_mount(pod, volume, mount_spec, read_only, roots));
    }

    let spec = bound.spec.clone().unwrap_or_default();
    let host_source = |path: String, kind: &str| HostPathVolumeSource { path, type_: Some(kind.into()) };
    match (is_block(&spec), spec.host_path, spec.local.map(|local| local.path)) {
        (true, Some(HostPathVolumeSource { path, .. }), _) | (true, None, Some(path)) => {
            Ok(resolve(path.clone().into(), VolumeContent::Device(host_source(path, "BlockDevice"))))
        }
        (false, Some(source), _) => Ok(resolve(source.path.clone().into(), VolumeContent::Host(source))),
        (false, None, Some(path)) => {
            Ok(resolve(path.clone().into(), VolumeContent::Local(host_source(path, "Directory"))))
        }
        (_, None, None) => Err(format!(
            "the volume {name:?} is of a kind that this node cannot mount; supported kinds are csi, nfs, hostPath, local and the class local-path"
        )),
    }
}

fn resolve_mount(
    pod: &Pod,
    volume: &Volume,
    mount_spec: MountSpec,
    read_only: bool,
    roots: VolumeRoots<'_>,
) -> ResolvedVolume {
    let path = roots.kubelet.to_host_path(&mount_spec.target(pod.metadata.uid.as_deref().unwrap_or_default()));
    let read_only = read_only || mount_spec.is_read_only();
    ResolvedVolume {
        name: volume.name.clone(),
        options: Vec::new(),
        path,
        tmpfs: None,
        content: VolumeContent::Mounted(mount_spec),
        read_only,
    }
}

fn resolve(pod: &Pod, volume: &Volume, roots: VolumeRoots<'_>) -> Result<ResolvedVolume, String> {
    if let Some(claim) = claim(pod, volume) {
        return resolve_claim(pod, volume, claim, roots);
    }
    if let Some(mount_spec) = MountSpec::of_pod(volume) {
        return Ok(resolve_mount(pod, volume, mount_spec, false, roots));
    }

    let path = roots.own.join(&volume.name);
    let tmpfs_of = |size_bytes: u64, mode: u32| Some(Tmpfs { path: path.clone(), size_bytes, mode, page_bytes: 0 });
    let (tmpfs, content) = if let Some(source) = &volume.empty_dir {
        let limit = source
            .size_limit
            .as_ref()
            .and_then(|limit| Quantity::parse(&limit.0).ok())
            .map_or(0, |limit| limit.value().max(0) as u64);
        match source.medium.as_deref() {
            Some("Memory") => (tmpfs_of(limit, 0o1777), VolumeContent::Empty),
            None | Some("") => (None, VolumeContent::Empty),
            Some(medium) if medium.starts_with("HugePages") => {
                let page_bytes = crate::huge_pages::of_medium(pod, medium)?;
                (tmpfs_of(limit, 0o1777).map(|tmpfs| Tmpfs { page_bytes, ..tmpfs }), VolumeContent::Empty)
            }
            Some(other) => {
                return Err(format!(
                    "the volume {:?} requests the medium {other}; this node supports disk, Memory and HugePages",
                    volume.name
                ));
            }
        }
    } else if let Some(source) = &volume.host_path {
        return Ok(ResolvedVolume {
            name: volume.name.clone(),
            options: Vec::new(),
            path: roots.var_log.to_host_path(&source.path).unwrap_or_else(|| roots.kubelet.to_host_path(&source.path)),
            tmpfs: None,
            content: VolumeContent::Host(source.clone()),
            read_only: false,
        });
    } else if let Some(source) = &volume.image {
        let content = VolumeContent::Image(source.reference.clone().unwrap_or_default());
        return Ok(ResolvedVolume {
            name: volume.name.clone(),
            options: Vec::new(),
            path: PathBuf::new(),
            tmpfs: None,
            content,
            read_only: true,
        });
    } else if volume.config_map.is_some() || volume.downward_api.is_some() {
        (None, VolumeContent::Files)
    } else if volume.secret.is_some() || volume.projected.is_some() {
        (tmpfs_of(0, 0o755), VolumeContent::Files)
    } else {
        return Err(format!(
            "the volume {:?} is of a kind that this node cannot provide; supported kinds are persistentVolumeClaim, csi, nfs, emptyDir, hostPath, image, configMap, secret, downwardAPI and projected",
            volume.name
        ));
    };

    Ok(ResolvedVolume { name: volume.name.clone(), options: Vec::new(), path, tmpfs, content, read_only: false })
}

/// Creates a volume's directory, or validates its host path.
pub fn create(volume: &ResolvedVolume, group: Option<u32>) -> Result<(), String> {
    let fail = |error: io::Error| format!("{}: {error}", volume.path.display());
    match &volume.content {
        VolumeContent::Host(source) | VolumeContent::Local(source) | VolumeContent::Device(source) => {
            host_path(&volume.path, source)
        }
        VolumeContent::Mounted(_) => Ok(()),
        // Mounted separately for each container.
        VolumeContent::Image(_) => Ok(()),
        VolumeContent::Empty | VolumeContent::Files if volume.tmpfs.is_some() => Ok(()),
        // Only `LocalVolumes` may create it.
        VolumeContent::Persistent => fs::metadata(&volume.path).map(drop).map_err(fail),
        VolumeContent::Empty => {
            fs::create_dir_all(&volume.path).map_err(fail)?;
            set_group_and_mode(&volume.path, group, 0o777).map_err(fail)
        }
        // Its mode is set with its files.
        VolumeContent::Files => fs::create_dir_all(&volume.path).map_err(fail),
    }
}

/// Sets a directory's mode and group, with setgid so that new files inherit the group.
pub fn set_group_and_mode(path: &Path, group: Option<u32>, mode: u32) -> io::Result<()> {
    if group.is_some() {
        chown(path, None, group)?;
    }
    let setgid = if group.is_some() { 0o2000 } else { 0 };
    fs::set_permissions(path, PermissionsExt::from_mode(mode | setgid))
}

fn host_path(path: &Path, source: &HostPathVolumeSource) -> Result<(), String> {
    let fail = |expected: &str| Err(format!("hostPath type check failed: {} is not a {expected}", source.path));
    let kind = fs::metadata(path).map(|metadata| metadata.file_type());
    let has_type = |test: &dyn Fn(&fs::FileType) -> bool| kind.as_ref().is_ok_and(test);

    match source.type_.as_deref().unwrap_or_default() {
        "" | "DirectoryOrCreate" if kind.is_err() => fs::create_dir_all(path)
            .and_then(|()| set_group_and_mode(path, None, 0o755))
            .map_err(|error| format!("{}: {error}", source.path)),
        "" => Ok(()),
        "FileOrCreate" if kind.is_err() => fs::File::create(path)
            .and_then(|_| set_group_and_mode(path, None, 0o644))
            .map_err(|error| format!("{}: {error}", source.path)),
        "Directory" | "DirectoryOrCreate" if !has_type(&fs::FileType::is_dir) => fail("directory"),
        "File" | "FileOrCreate" if !has_type(&fs::FileType::is_file) => fail("file"),
        "Socket" if !has_type(&FileTypeExt::is_socket) => fail("socket file"),
        "CharDevice" if !has_type(&FileTypeExt::is_char_device) => fail("character device"),
        "BlockDevice" if !has_type(&FileTypeExt::is_block_device) => fail("block device"),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;
    use std::sync::Arc;

    #[test]
    fn memory_volumes_use_tmpfs_and_unsupported_kinds_fail() {
        for (volume, expected) in [
            (json!({"name": "v", "emptyDir": {}}), Some(false)),
            (json!({"name": "v", "emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}}), Some(true)),
            (json!({"name": "v", "emptyDir": {"medium": "HugePages"}}), None),
            (json!({"name": "v", "secret": {"secretName": "s"}}), Some(true)),
            (json!({"name": "v", "hostPath": {"path": "/x"}}), Some(false)),
            (json!({"name": "v", "persistentVolumeClaim": {"claimName": "x"}}), None),
        ] {
            let volume: Volume = skiff_json::from_value(volume).unwrap();
            let roots = VolumeRoots {
                own: Path::new("/v"),
                persistent: Path::new("/kept"),
                kubelet: &KubeletDir("/k".into()),
                var_log: &VarLog::Host("/l".into()),
                node: "n1",
                volumes: &ObjectMap::default(),
            };
            let found = resolve(&Pod::default(), &volume, roots);

            assert_eq!(found.ok().map(|resolved| resolved.tmpfs.is_some()), expected, "{volume:?}");
        }
    }

    #[test]
    fn resolves_persistent_volumes() {
        let pod: Pod = skiff_json::from_value(json!({"metadata": {"name": "p", "namespace": "n"}})).unwrap();
        let check = |volume: skiff_json::Value, spec: skiff_json::Value, expected: Result<(&str, bool), &str>| {
            let mut volumes = ObjectMap::default();
            let bound = skiff_json::from_value(json!({"metadata": {"name": "pv"}, "spec": spec})).unwrap();
            volumes.insert(("n".into(), "c".into()), Arc::new(bound));
            let mut named_volume = volume.clone();
            named_volume["name"] = json!("v");
            let roots = VolumeRoots {
                own: Path::new("/own"),
                persistent: Path::new("/kept"),
                kubelet: &KubeletDir("/k".into()),
                var_log: &VarLog::Host("/l".into()),
                node: "n1",
                volumes: &volumes,
            };
            let found = resolve(&pod, &skiff_json::from_value(named_volume).unwrap(), roots);

            match expected {
                Ok((path, read_only)) => {
                    let found = found.unwrap();
                    assert_eq!((found.path.to_str(), found.read_only), (Some(path), read_only), "{volume} {spec}");
                }
                Err(part) => assert!(found.as_ref().is_err_and(|error| error.contains(part)), "{found:?}"),
            }
        };

        let claim =
            |name: &str, read_only: bool| json!({"persistentVolumeClaim": {"claimName": name, "readOnly": read_only}});
        let local = skiff_storage::local_volumes::location_spec("pvc-1", "n1", "n1");
        check(claim("c", false), local.clone(), Ok(("/kept/pvc-1", false)));

        let elsewhere = skiff_storage::local_volumes::location_spec("pvc-1", "n2", "n2");
        check(claim("c", false), elsewhere, Err("the volume \"pv\" is on node n2"));
        check(claim("c", true), json!({"hostPath": {"path": "/srv"}}), Ok(("/srv", true)));
        check(claim("c", false), json!({"local": {"path": "/disk"}}), Ok(("/disk", false)));
        check(claim("other", false), local.clone(), Err("the claim \"other\" has no volume yet"));
        check(json!({"ephemeral": {}}), local, Err("the claim \"p-v\" has no volume yet"));
        check(claim("c", false), json!({"fc": {}}), Err("cannot mount"));
    }
}
