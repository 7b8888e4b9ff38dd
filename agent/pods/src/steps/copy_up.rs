//! Fills the volumes that a pod's `skiff.dev/copy-up` annotation names from its images, as Docker fills named volumes.

use crate::volumes::{ResolvedVolume, VolumeContent};
use k8s_openapi::api::core::v1::{Container, Pod};
use skiff_runtime::ImageStore;

/// Only writable PVCs and CSI volumes that are mounted whole are filled, never a path of the host.
pub async fn fill(
    images: &ImageStore,
    pod: &Pod,
    container: &Container,
    image: &str,
    volumes: &[ResolvedVolume],
) -> Result<(), String> {
    let Some(names) =
        pod.metadata.annotations.as_ref().and_then(|annotations| annotations.get(skiff_types::keys::COPY_UP))
    else {
        return Ok(());
    };

    for mount in container.volume_mounts.iter().flatten() {
        let has_no_sub_path = mount.sub_path.iter().chain(&mount.sub_path_expr).all(String::is_empty);
        let should_fill = has_no_sub_path && names.split(',').any(|name| name.trim() == mount.name);
        let Some(volume) = volumes.iter().find(|volume| should_fill && volume.name == mount.name) else { continue };

        if matches!(volume.content, VolumeContent::Persistent | VolumeContent::Mounted(_)) && !volume.read_only {
            let images = images.clone();
            let image = image.to_owned();
            let path = mount.mount_path.clone();
            let dir = volume.path.clone();
            let copied = tokio::task::spawn_blocking(move || images.copy_up(&image, &path, &dir)).await;
            copied.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        }
    }
    Ok(())
}
