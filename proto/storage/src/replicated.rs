//! Well-known names of the `replicated` StorageClass, whose volumes are Ceph RBD images.

use k8s_openapi::api::core::v1::PersistentVolume;
use std::ops::RangeInclusive;

/// The name of the CSI driver, which the agent serves.
pub const DRIVER: &str = "replicated.skiff.dev";
/// The name of the StorageClass and of the VolumeSnapshotClass.
pub const CLASS: &str = "replicated";
/// The annotation of the CSIDriver that lists the nodes that hold copies, separated by commas.
pub const MACHINES: &str = "skiff.dev/storage-machines";
/// The key of the publish context that has the VolumeAttachment's resourceVersion.
pub const ATTACHMENT_REVISION: &str = "skiff.dev/attachment-revision";

pub const MONITOR_PORT: u16 = 3300;
/// An OSD listens on four ports, and changes three of them each time that it is marked down.
pub const OSD_PORTS: RangeInclusive<u16> = 6800..=6815;

/// The RBD image of a volume, or `None` for a volume of another driver.
pub fn image_of(volume: &PersistentVolume) -> Option<&str> {
    let source = volume.spec.as_ref()?.csi.as_ref()?;
    (source.driver == DRIVER).then_some(&source.volume_handle)
}
