//! Reads the annotations that request Docker's behaviour for a pod; see [`skiff_compose_proto::annotations`].

use k8s_openapi::api::core::v1::{Container, Pod};
use skiff_compose_proto::annotations::{self, DEVICES, DOCKER_NETWORK, RESTART};
use skiff_json::{Value, json};
use skiff_runtime::{ContainerSpec, Device, ImageStore};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;
use std::{fs, io};

/// The value of an annotation, or an empty string.
fn annotation<'p>(pod: &'p Pod, key: &str) -> &'p str {
    pod.metadata.annotations.as_ref().and_then(|annotations| annotations.get(key)).map_or("", String::as_str)
}

/// The value for a container or volume in an annotation of `NAME=VALUE` pairs.
pub fn setting<'p>(pod: &'p Pod, key: &str, name: &str) -> Option<&'p str> {
    skiff_types::meta::value_of(annotation(pod, key), name)
}

pub fn has_docker_network(pod: &Pod) -> bool {
    annotation(pod, DOCKER_NETWORK) == "true" && pod.spec.as_ref().is_some_and(|spec| spec.host_network != Some(true))
}

pub fn keeps_files(pod: &Pod) -> bool {
    !matches!(annotation(pod, annotations::KEEP_FILES), "" | "false")
}

/// The grace period in seconds, if the container's next restart was requested.
pub fn requested_restart(pod: &Pod, container: &str, restarts: u32) -> Option<u64> {
    let (count, grace) = setting(pod, annotations::RESTART_REQUESTS, container)?.split_once(':')?;
    grace.parse::<u32>().ok().filter(|_| count.parse() == Ok(restarts.saturating_add(1))).map(u64::from)
}

pub fn stays_exited(pod: &Pod, container: &str, exit_code: i32, restarts: u32) -> bool {
    annotations::stays_exited(annotation(pod, RESTART), container, exit_code.into(), restarts.into())
}

/// The ID, volumes and health check of a local image, as JSON.
pub fn describe_image(images: &ImageStore, id: &str) -> Result<String, String> {
    let record = images.resolve(id).ok_or_else(|| format!("the image {id} was removed"))?;
    let text = images.document_text(&record.id).map_err(|error| error.to_string())?;
    let document: Value = skiff_json::from_slice(&text).map_err(|error| error.to_string())?;

    let mut description = json!({"Id": id});
    for key in annotations::IMAGE_FIELDS {
        description[key] = document["config"][key].clone();
    }
    Ok(description.to_string())
}

/// Replaces the mounts of annotated volumes with their devices. Only a `hostPath` volume qualifies, which Pod Security
/// denies to tenants.
pub fn add_devices(pod: &Pod, container: &Container, spec: &mut ContainerSpec) -> Result<(), String> {
    // A privileged container may open whatever it mounts.
    if spec.security.privileged {
        return Ok(());
    }

    for volume in pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()) {
        let (Some(host), Some(permissions)) = (&volume.host_path, setting(pod, DEVICES, &volume.name)) else {
            continue;
        };
        for mount in container.volume_mounts.iter().flatten().filter(|mount| mount.name == volume.name) {
            spec.mounts.retain(|other| other.target != mount.mount_path);
            fs::canonicalize(&host.path)
                .and_then(|source| collect_devices(&source, &mount.mount_path, permissions, &mut spec.devices))
                .map_err(|error| format!("read the device {}: {error}", host.path))?;
        }
    }
    Ok(())
}

/// Adds the device at `source`, or all devices below it. Links are not followed.
fn collect_devices(source: &Path, target: &str, permissions: &str, devices: &mut Vec<Device>) -> io::Result<()> {
    let mut pending = vec![(source.to_owned(), target.to_owned())];
    while let Some((source, target)) = pending.pop() {
        let kind = fs::symlink_metadata(&source)?.file_type();
        if kind.is_dir() {
            for entry in fs::read_dir(source)? {
                let entry = entry?;
                pending.push((entry.path(), format!("{target}/{}", entry.file_name().display())));
            }
        } else if kind.is_char_device() || kind.is_block_device() {
            devices.push(Device { source, target, read: permissions.contains('r'), write: permissions.contains('w') });
        }
    }
    Ok(())
}
