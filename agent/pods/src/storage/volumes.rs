//! A pod's volumes: where each one is, and how its directory is created.
//!
//! Secrets and tokens live in memory file systems of the pod's helper: they reach no disk and end with the pod.

use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{HostPathVolumeSource, PersistentVolume, Pod, Volume};
use skiff_csi::terms::is_block;
use skiff_runtime::{Tmpfs, private};
use skiff_types::local_volumes::Local;
use skiff_types::quantity::Quantity;
use skiff_volumes::{KubeletDir, Wanted};

use crate::objects::{Key, Objects};

/// Where a volume is and who fills it.
#[derive(Debug, Clone, PartialEq)]
pub struct Place {
    /// As the pod names it.
    pub name: String,
    /// On the host, or (for memory) in the helper's namespace.
    pub path: PathBuf,
    /// In memory.
    pub tmpfs: Option<Tmpfs>,
    /// How it gets its content.
    pub content: Content,
    /// Nobody writes to it, whatever a container's mount says.
    pub read_only: bool,
    /// The `mountOptions` of a volume that is a directory of the node.
    pub options: Vec<String>,
}

impl Place {
    /// Whether it is a directory that ends with its pod.
    pub fn is_own(&self) -> bool {
        matches!(self.content, Content::Empty | Content::Files)
    }

    /// Whether its `volumeMode` is Block.
    pub fn is_device(&self) -> bool {
        match &self.content {
            Content::Mounted(wanted) => wanted.is_block(),
            other => matches!(other, Content::Device(_)),
        }
    }
}

/// Where volumes are.
#[derive(Clone, Copy)]
pub struct Places<'a> {
    /// The pod's own directory for those that end with it.
    pub own: &'a Path,
    /// The node's, for those that outlive it.
    pub kept: &'a Path,
    /// For those that are mounted.
    pub kubelet: &'a KubeletDir,
    /// The node's name.
    pub node: &'a str,
    /// By claim.
    pub volumes: &'a Objects<PersistentVolume>,
}

/// How a volume gets its content.
#[derive(Debug, Clone, PartialEq)]
pub enum Content {
    /// Empty, for the pod to fill.
    Empty,
    /// It is the host's.
    Host(HostPathVolumeSource),
    /// A directory of the host that is there for pods alone.
    Local(HostPathVolumeSource),
    /// A block device of the host that is there for pods alone.
    Device(HostPathVolumeSource),
    /// It is mounted on the node for this pod.
    Mounted(Wanted),
    /// Files that follow objects.
    Files,
    /// What pods before it have left, for it and those that follow.
    Kept,
    /// The files of an image: its reference, and its id once it is here.
    Image(String),
}

/// The place of every volume of a pod.
pub fn places(pod: &Pod, at: Places<'_>) -> Result<Vec<Place>, String> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.map(|volume| place(pod, volume, at)).collect()
}

/// The claim that a volume stands for, and whether it is only read.
pub fn claim(pod: &Pod, volume: &Volume) -> Option<(Key, bool)> {
    let namespace = pod.metadata.namespace.clone().unwrap_or_default();
    if let Some(source) = &volume.persistent_volume_claim {
        return Some(((namespace, source.claim_name.clone()), source.read_only.unwrap_or(false)));
    }
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    volume.ephemeral.as_ref().map(|_| ((namespace, format!("{name}-{}", volume.name)), false))
}

/// The place of a volume that is there by a claim.
fn claimed(pod: &Pod, volume: &Volume, (key, read_only): (Key, bool), at: Places<'_>) -> Result<Place, String> {
    let bound = at.volumes.get(&key).ok_or_else(|| {
        format!(
            "the claim {:?} has no volume yet; `kubectl describe pvc {} -n {}` says what it waits for",
            key.1, key.1, key.0
        )
    })?;
    let options = bound.spec.as_ref().and_then(|spec| spec.mount_options.clone()).unwrap_or_default();
    let place =
        |path: PathBuf, content| Place { options, name: volume.name.clone(), path, tmpfs: None, content, read_only };
    let name = bound.metadata.name.as_deref().unwrap_or_default();
    if let Some(local) = Local::of(bound) {
        if local.node != at.node {
            return Err(format!("the volume {name:?} is on node {}, and the pod was bound to this one", local.node));
        }
        return Ok(place(at.kept.join(local.directory), Content::Kept));
    }
    if let Some(wanted) = Wanted::of_claim(bound) {
        return Ok(mounted(pod, volume, wanted, read_only, at));
    }
    let spec = bound.spec.clone().unwrap_or_default();
    let typed = |path: String, kind: &str| HostPathVolumeSource { path, type_: Some(kind.into()) };
    match (is_block(&spec), spec.host_path, spec.local.map(|local| local.path)) {
        (true, Some(HostPathVolumeSource { path, .. }), _) | (true, None, Some(path)) => {
            Ok(place(path.clone().into(), Content::Device(typed(path, "BlockDevice"))))
        }
        (false, Some(source), _) => Ok(place(source.path.clone().into(), Content::Host(source))),
        (false, None, Some(path)) => Ok(place(path.clone().into(), Content::Local(typed(path, "Directory")))),
        (_, None, None) => Err(format!(
            "the volume {name:?} is of a kind that this node cannot mount; it has csi, nfs, hostPath, local, and those of the class local-path"
        )),
    }
}

fn mounted(pod: &Pod, volume: &Volume, wanted: Wanted, read_only: bool, at: Places<'_>) -> Place {
    let path = at.kubelet.here(&wanted.target(pod.metadata.uid.as_deref().unwrap_or_default()));
    let read_only = read_only || wanted.is_read_only();
    Place {
        name: volume.name.clone(),
        options: Vec::new(),
        path,
        tmpfs: None,
        content: Content::Mounted(wanted),
        read_only,
    }
}

fn place(pod: &Pod, volume: &Volume, at: Places<'_>) -> Result<Place, String> {
    if let Some(claim) = claim(pod, volume) {
        return claimed(pod, volume, claim, at);
    }
    if let Some(wanted) = Wanted::of_pod(volume) {
        return Ok(mounted(pod, volume, wanted, false, at));
    }
    let path = at.own.join(&volume.name);
    let memory = |size_bytes: u64, mode: u32| Some(Tmpfs { path: path.clone(), size_bytes, mode, page_bytes: 0 });
    let (tmpfs, content) = if let Some(source) = &volume.empty_dir {
        let limit = source
            .size_limit
            .as_ref()
            .and_then(|limit| Quantity::parse(&limit.0).ok())
            .map_or(0, |limit| limit.value().max(0) as u64);
        match source.medium.as_deref() {
            Some("Memory") => (memory(limit, 0o1777), Content::Empty),
            None | Some("") => (None, Content::Empty),
            Some(medium) if medium.starts_with("HugePages") => {
                let page_bytes = crate::spec::huge_pages::of_medium(pod, medium)?;
                (memory(limit, 0o1777).map(|tmpfs| Tmpfs { page_bytes, ..tmpfs }), Content::Empty)
            }
            Some(other) => {
                return Err(format!(
                    "the volume {:?} wants the medium {other}; this node has its disk, Memory and HugePages",
                    volume.name
                ));
            }
        }
    } else if let Some(source) = &volume.host_path {
        return Ok(Place {
            name: volume.name.clone(),
            options: Vec::new(),
            path: at.kubelet.here(&source.path),
            tmpfs: None,
            content: Content::Host(source.clone()),
            read_only: false,
        });
    } else if let Some(source) = &volume.image {
        let content = Content::Image(source.reference.clone().unwrap_or_default());
        return Ok(Place {
            name: volume.name.clone(),
            options: Vec::new(),
            path: PathBuf::new(),
            tmpfs: None,
            content,
            read_only: true,
        });
    } else if volume.config_map.is_some() || volume.downward_api.is_some() {
        (None, Content::Files)
    } else if volume.secret.is_some() || volume.projected.is_some() {
        (memory(0, 0o755), Content::Files)
    } else {
        return Err(format!(
            "the volume {:?} is of a kind that this node cannot provide; it has persistentVolumeClaim, csi, nfs, emptyDir, hostPath, image, configMap, secret, downwardAPI and projected",
            volume.name
        ));
    };
    Ok(Place { name: volume.name.clone(), options: Vec::new(), path, tmpfs, content, read_only: false })
}

/// Makes a volume's directory, or checks the host's.
pub fn make(place: &Place, group: Option<u32>) -> Result<(), String> {
    let fail = |error: io::Error| format!("{}: {error}", place.path.display());
    match &place.content {
        Content::Host(source) | Content::Local(source) | Content::Device(source) => host_path(&place.path, source),
        Content::Mounted(_) => Ok(()),
        // Laid out with each container that mounts it.
        Content::Image(_) => Ok(()),
        Content::Empty | Content::Files if place.tmpfs.is_some() => Ok(()),
        Content::Kept => keep(&place.path, group).map_err(fail),
        Content::Empty => {
            fs::create_dir_all(&place.path).map_err(fail)?;
            share(&place.path, group, 0o777).map_err(fail)
        }
        // Its mode is set with its files.
        Content::Files => fs::create_dir_all(&place.path).map_err(fail),
    }
}

/// A directory that may be there already, as its pods have left it: they may have taken rights away from others, or given it to a user.
fn keep(path: &Path, group: Option<u32>) -> io::Result<()> {
    match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            path.parent().map_or(Ok(()), private::dir)?;
            fs::create_dir(path)?;
            share(path, group, 0o777)
        }
        there => there.map(drop),
    }
}

/// Gives a directory to a group, whose files in it then belong to the group too.
pub fn share(path: &Path, group: Option<u32>, mode: u32) -> io::Result<()> {
    if group.is_some() {
        chown(path, None, group)?;
    }
    let sticky = if group.is_some() { 0o2000 } else { 0 };
    fs::set_permissions(path, PermissionsExt::from_mode(mode | sticky))
}

fn host_path(path: &Path, source: &HostPathVolumeSource) -> Result<(), String> {
    let fail = |what: &str| Err(format!("hostPath type check failed: {} is not a {what}", source.path));
    let kind = fs::metadata(path).map(|metadata| metadata.file_type());
    let is = |test: &dyn Fn(&fs::FileType) -> bool| kind.as_ref().is_ok_and(test);
    match source.type_.as_deref().unwrap_or_default() {
        "" | "DirectoryOrCreate" if kind.is_err() => fs::create_dir_all(path)
            .and_then(|()| share(path, None, 0o755))
            .map_err(|error| format!("{}: {error}", source.path)),
        "" => Ok(()),
        "FileOrCreate" if kind.is_err() => fs::File::create(path)
            .and_then(|_| share(path, None, 0o644))
            .map_err(|error| format!("{}: {error}", source.path)),
        "Directory" | "DirectoryOrCreate" if !is(&fs::FileType::is_dir) => fail("directory"),
        "File" | "FileOrCreate" if !is(&fs::FileType::is_file) => fail("file"),
        "Socket" if !is(&FileTypeExt::is_socket) => fail("socket file"),
        "CharDevice" if !is(&FileTypeExt::is_char_device) => fail("character device"),
        "BlockDevice" if !is(&FileTypeExt::is_block_device) => fail("block device"),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::sync::Arc;

    #[test]
    fn memory_and_unknown_kinds() {
        let check = |volume: serde_json::Value, expect: Option<bool>| {
            let volume: Volume = serde_json::from_value(volume).unwrap();
            let at = Places {
                own: Path::new("/v"),
                kept: Path::new("/kept"),
                kubelet: &KubeletDir("/k".into()),
                node: "n1",
                volumes: &Objects::default(),
            };
            let found = place(&Pod::default(), &volume, at);
            assert_eq!(found.ok().map(|place| place.tmpfs.is_some()), expect, "{volume:?}");
        };
        check(json!({"name": "v", "emptyDir": {}}), Some(false));
        check(json!({"name": "v", "emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}}), Some(true));
        check(json!({"name": "v", "emptyDir": {"medium": "HugePages"}}), None);
        check(json!({"name": "v", "secret": {"secretName": "s"}}), Some(true));
        check(json!({"name": "v", "hostPath": {"path": "/x"}}), Some(false));
        check(json!({"name": "v", "persistentVolumeClaim": {"claimName": "x"}}), None);
    }

    #[test]
    fn volumes_that_outlive_their_pods() {
        let pod: Pod = serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "n"}})).unwrap();
        let check = |volume: serde_json::Value, spec: serde_json::Value, expect: Result<(&str, bool), &str>| {
            let mut volumes = Objects::default();
            let bound = serde_json::from_value(json!({"metadata": {"name": "pv"}, "spec": spec})).unwrap();
            volumes.insert(("n".into(), "c".into()), Arc::new(bound));
            let mut wanted = volume.clone();
            wanted["name"] = json!("v");
            let at = Places {
                own: Path::new("/own"),
                kept: Path::new("/kept"),
                kubelet: &KubeletDir("/k".into()),
                node: "n1",
                volumes: &volumes,
            };
            let found = place(&pod, &serde_json::from_value(wanted).unwrap(), at);
            match expect {
                Ok((path, read_only)) => {
                    let found = found.unwrap();
                    assert_eq!((found.path.to_str(), found.read_only), (Some(path), read_only), "{volume} {spec}");
                }
                Err(part) => assert!(found.as_ref().is_err_and(|why| why.contains(part)), "{found:?}"),
            }
        };
        let claim =
            |name: &str, read_only: bool| json!({"persistentVolumeClaim": {"claimName": name, "readOnly": read_only}});
        let local = skiff_types::local_volumes::place("pvc-1", "n1", "n1");
        check(claim("c", false), local.clone(), Ok(("/kept/pvc-1", false)));
        let elsewhere = skiff_types::local_volumes::place("pvc-1", "n2", "n2");
        check(claim("c", false), elsewhere, Err("the volume \"pv\" is on node n2"));
        check(claim("c", true), json!({"hostPath": {"path": "/srv"}}), Ok(("/srv", true)));
        check(claim("c", false), json!({"local": {"path": "/disk"}}), Ok(("/disk", false)));
        check(claim("other", false), local.clone(), Err("the claim \"other\" has no volume yet"));
        check(json!({"ephemeral": {}}), local, Err("the claim \"p-v\" has no volume yet"));
        check(claim("c", false), json!({"fc": {}}), Err("cannot mount"));
    }
}
