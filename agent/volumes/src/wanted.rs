//! What a pod wants mounted, and where that is: at the places where a kubelet has it, because drivers read names out of them.

use crate::paths::KUBELET_DIR;
use k8s_openapi::api::core::v1::{CSIVolumeSource, NFSVolumeSource, PersistentVolume, Volume};
use skiff_csi::terms::{Driven, is_block};
use std::sync::Arc;

/// One volume of a pod.
#[derive(Clone, Debug, PartialEq)]
pub struct Wanted {
    /// That of the PersistentVolume; without one, as the pod names it.
    pub name: String,
    pub source: Source,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Source {
    /// Of a driver.
    Persistent(Arc<PersistentVolume>),
    /// Of a driver, for the life of the pod.
    Inline(Box<CSIVolumeSource>),
    /// With the options of its mount.
    Nfs(NFSVolumeSource, Vec<String>),
}

/// Whether a volume's files are to be given to its pod's `fsGroup`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Ownership {
    Leave,
    Give,
    /// Another pod has the volume: only if that was not done before.
    GiveOnce,
}

impl Wanted {
    /// None for a volume that needs no mount on the node.
    pub fn of_claim(volume: &Arc<PersistentVolume>) -> Option<Wanted> {
        let spec = volume.spec.as_ref()?;
        let nfs = || Some(Source::Nfs(spec.nfs.clone()?, spec.mount_options.clone().unwrap_or_default()));
        let source = Driven::of(volume).map(|_| Source::Persistent(volume.clone())).or_else(nfs)?;
        Some(Wanted { name: volume.metadata.name.clone()?, source })
    }

    /// The same of one that stands in the pod.
    pub fn of_pod(volume: &Volume) -> Option<Wanted> {
        let nfs = || Some(Source::Nfs(volume.nfs.clone()?, Vec::new()));
        let source = volume.csi.clone().map(|source| Source::Inline(source.into())).or_else(nfs)?;
        Some(Wanted { name: volume.name.clone(), source })
    }

    pub fn is_block(&self) -> bool {
        self.driven().is_some_and(|volume| is_block(volume.spec))
    }

    /// Whatever the pod says.
    pub fn is_read_only(&self) -> bool {
        let said = match &self.source {
            Source::Persistent(_) => self.driven().and_then(|volume| volume.source.read_only),
            Source::Inline(source) => source.read_only,
            Source::Nfs(source, _) => source.read_only,
        };
        said == Some(true)
    }

    /// Where it is mounted for a pod, as drivers know the place.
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

    pub(crate) fn driven(&self) -> Option<Driven<'_>> {
        let Source::Persistent(volume) = &self.source else { return None };
        Driven::of(volume)
    }
}
