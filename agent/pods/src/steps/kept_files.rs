//! Hands a container's writable layer to its next instance in the same sandbox, as Docker does on a restart. The layer
//! belongs to one image, so that instance also runs the same image.

use std::path::PathBuf;
use std::{fs, io};

use k8s_openapi::api::core::v1::{Container, Pod};
use skiff_runtime::Pod as RuntimePod;

use crate::life::observed::container_id;
use crate::spec::docker::keeps_files;

/// Where the layer is between two instances. No instance has such an ID.
pub fn dir(sandbox: &RuntimePod, name: &str) -> PathBuf {
    sandbox.upper_dir(&format!("{name}.kept"))
}

fn image_file(sandbox: &RuntimePod, name: &str) -> PathBuf {
    dir(sandbox, name).with_file_name("image")
}

/// The image ID of the previous instance, unless the spec now names another image.
pub fn image_id(sandbox: &RuntimePod, container: &Container) -> Option<String> {
    let text = fs::read_to_string(image_file(sandbox, &container.name)).ok()?;
    let (id, name) = text.split_once(' ')?;
    (container.image.as_deref() == Some(name)).then(|| id.to_owned())
}

/// Takes the layer of an instance that has ended, before it is removed.
pub fn keep(pod: &Pod, sandbox: &RuntimePod, name: &str, attempt: u32) {
    if keeps_files(pod)
        && let Err(error) = fs::rename(sandbox.upper_dir(&container_id(name, attempt)), dir(sandbox, name))
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(container = name, "cannot keep the container's files for its restart: {error}");
    }
}

/// Gives the kept layer to a new instance of the same image, or else deletes it.
pub async fn restore(sandbox: &RuntimePod, container: &Container, attempt: u32, image: &str) -> io::Result<()> {
    let name = &container.name;
    let kept = dir(sandbox, name);
    let upper = sandbox.upper_dir(&container_id(name, attempt));
    [&kept, &upper].into_iter().filter_map(|path| path.parent()).try_for_each(fs::create_dir_all)?;

    if kept.exists() && image_id(sandbox, container).as_deref() == Some(image) {
        // Two overlays must not share it. The previous instance is usually gone already.
        if let Some(previous) = attempt.checked_sub(1)
            && let Err(error) = sandbox.remove_container(&container_id(name, previous)).await
        {
            tracing::debug!(container = name, "cannot remove the previous instance: {error}");
        }
        return fs::rename(kept, upper);
    }

    if kept.exists() {
        tokio::task::spawn_blocking(move || fs::remove_dir_all(kept)).await??;
    }
    fs::write(image_file(sandbox, name), format!("{image} {}", container.image.as_deref().unwrap_or_default()))
}
