//! A pod's CSI and NFS volume specs and their mount paths. The paths match the kubelet's, because drivers parse them.

use crate::paths::KUBELET_DIR;
use k8s_openapi::api::core::v1::{CSIVolumeSource, NFSVolumeSource, PersistentVolume, Volume};
use skiff_csi::convert::{CsiVolume, is_block};
use std::sync::Arc;

/// A volume that must be mounted on the node.
#[derive(Clone, Debug, PartialEq)]
pub struct MountSpec {
    /// The PersistentVolume's name, or else the name in the pod spec.
    pub name: String,
    pub source: Source,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Source {
    /// A CSI PersistentVolume.
    Persistent(Arc<PersistentVolume>),
    /// A CSI inline ephemeral volume.
    Inline(Box<CSIVolumeSource>),
    /// An NFS export and its mount options.
    Nfs(NFSVolumeSource, Vec<String>),
}

/// Whether to apply the pod's `fsGroup` to a volume.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Ownership {
    Unchanged,
    Apply,
    /// Another pod uses the volume, so apply it only on a root mismatch.
    ApplyOnMismatch,
}

impl MountSpec {
    /// None for a volume that needs no mount on the node.
    pub fn of_claim(volume: &Arc<PersistentVolume>) -> Option<MountSpec> {
        let spec = volume.spec.as_ref()?;
        let nfs = || Some(Source::Nfs(spec.nfs.clone()?, spec.mount_options.clone().unwrap_or_default()));
        let source = CsiVolume::of(volume).map(|_| Source::Persistent(volume.clone())).or_else(nfs)?;
        Some(MountSpec { name: volume.metadata.name.clone()?, source })
    }

    /// Like `of_claim`, for an inline volume.
    pub fn of_pod(volume: &Volume) -> Option<MountSpec> {
        let nfs = || Some(Source::Nfs(volume.nfs.clone()?, Vec::new()));
        let source = volume.csi.clone().map(|source| Source::Inline(source.into())).or_else(nfs)?;
        Some(MountSpec { name: volume.name.clone(), source })
    }

    pub fn is_block(&self) -> bool {
        self.csi().is_some_and(|volume| is_block(volume.spec))
    }

    /// Whether the volume source is read-only, regardless of the pod's mounts.
    pub fn is_read_only(&self) -> bool {
        let read_only = match &self.source {
            Source::Persistent(_) => self.csi().and_then(|volume| volume.source.read_only),
            Source::Inline(source) => source.read_only,
            Source::Nfs(source, _) => source.read_only,
        };
        read_only == Some(true)
    }

    /// The pod's mount path, as drivers see it.
    pub fn target(&self, pod_uid: &str) -> String {
        let name = &self.name;
        match self.source {
            Source::Nfs(..) => format!("{KUBELET_DIR}/pods/{pod_uid}/volumes/kubernetes.io~nfs/{name}"),
            _ if self.is_block() => {
                format!("{KUBELET_DIR}/plugins/kubernetes.io/csi/volumeDevices/publish/{name}/{pod_uid}")
            }
            _ => format!("{KUBELET_DIR}/pods/{pod_uid}/volumes/kubernetes.io~csi/{name}/mount"),
        }
    }

    pub(crate) fn csi(&self) -> Option<CsiVolume<'_>> {
        let Source::Persistent(volume) = &self.source else { return None };
        CsiVolume::of(volume)
    }
}
