//! Creates a pod's volume directories and writes its configMap, secret, downwardAPI and projected volumes.

use crate::metrics;
use crate::spec::budget::{Budget, FILES_BYTES_MAX};
use crate::spec::resources::pod_limit;
use crate::storage::atomic::{self, Files};
use crate::storage::mount_points::{self, MountPoint};
use crate::storage::projection::{Sources, fs_group};
use crate::volumes::{self, ResolvedVolume, VolumeContent, VolumeRoots};
use k8s_openapi::api::core::v1::Pod;
use skiff_runtime::{EntryKind, Pod as RuntimePod};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Instant;

/// The files of each projected volume by name, or its error.
type Rendered<'a> = BTreeMap<&'a str, Result<Files<'a>, String>>;

/// Writes each volume even if another fails, so that a running pod still gets a new token when one of its ConfigMaps is
/// gone. Returns the first error.
///
/// `is_first`: no container has run in this sandbox. Later calls leave the modes that containers have set.
pub fn write(
    sources: &Sources<'_>,
    sandbox: &RuntimePod,
    roots: VolumeRoots<'_>,
    is_first: bool,
) -> Result<(), String> {
    let volumes = volumes::resolve_all(sources.pod, roots)?;
    let rendered = render(sources, &volumes);
    let points = mount_points::by_volume(sources.pod);
    let group = fs_group(sources.pod);

    let write = |volume: &ResolvedVolume| {
        if is_first {
            volumes::create(volume, group)?;
        }
        let dir = accessible_path(volume, sandbox)?;
        if is_first && volume.content == VolumeContent::Empty && volume.tmpfs.is_some() && group.is_some() {
            volumes::set_group_and_mode(&dir, group, 0o1777).map_err(|error| error.to_string())?;
        }
        let Some(files) = rendered.get(volume.name.as_str()) else { return Ok(()) };
        atomic::write(&dir, files.as_ref()?, group).map_err(|error| error.to_string())?;
        create_mount_points(&dir, points.get(volume.name.as_str()), &rendered)
    };

    let write_and_record = |volume: &ResolvedVolume| {
        let started_at = Instant::now();
        let written = write(volume);
        if let Some(plugin) = plugin(sources.pod, volume).filter(|_| is_first) {
            metrics::volume_mount(plugin, started_at, written.is_err());
        }
        written.map_err(|error| format!("MountVolume.SetUp failed for volume {:?} : {error}", volume.name))
    };

    volumes.iter().map(write_and_record).fold(Ok(()), Result::and)
}

/// The kubelet's name for the kind of a volume that is set up here.
fn plugin(pod: &Pod, resolved: &ResolvedVolume) -> Option<&'static str> {
    let volume = pod.spec.as_ref()?.volumes.as_ref()?.iter().find(|volume| volume.name == resolved.name)?;
    Some(match resolved.content {
        VolumeContent::Mounted(_) | VolumeContent::Image(_) => return None,
        VolumeContent::Empty => "kubernetes.io/empty-dir",
        VolumeContent::Host(_) => "kubernetes.io/host-path",
        VolumeContent::Local(_) | VolumeContent::Device(_) | VolumeContent::Persistent => "kubernetes.io/local-volume",
        VolumeContent::Files if volume.config_map.is_some() => "kubernetes.io/configmap",
        VolumeContent::Files if volume.secret.is_some() => "kubernetes.io/secret",
        VolumeContent::Files if volume.downward_api.is_some() => "kubernetes.io/downward-api",
        VolumeContent::Files => "kubernetes.io/projected",
    })
}

/// Renders all volumes within the pod's budget. In-memory volumes must also fit its memory limit.
pub fn render<'a>(sources: &Sources<'a>, resolved: &[ResolvedVolume]) -> Rendered<'a> {
    let volumes = sources.pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let mut volumes: Vec<_> =
        volumes.zip(resolved).filter(|(_, resolved)| resolved.content == VolumeContent::Files).collect();
    // Tokens expire, so they come before anything that could use up the budget.
    volumes.sort_by_key(|(volume, _)| {
        let mut projections = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
        !projections.any(|projection| projection.service_account_token.is_some())
    });

    let total_budget = Budget::new("the pod's projected files", FILES_BYTES_MAX);
    let limit = pod_limit(sources.pod, "memory").and_then(|bytes| usize::try_from(bytes).ok());
    let in_memory = Budget::new(
        "the secret and projected volumes, which must fit into the pod's memory limit,",
        limit.unwrap_or(usize::MAX),
    );

    let rendered = volumes.into_iter().map(|(volume, resolved)| {
        let files = sources.render(volume, &total_budget).and_then(|files| {
            let bytes = files.values().map(|file| file.bytes.len()).sum();
            in_memory.charge(if resolved.tmpfs.is_some() { bytes } else { 0 }).map(|()| files)
        });
        (volume.name.as_str(), files)
    });
    rendered.collect()
}

fn create_mount_points(
    dir: &std::path::Path,
    points: Option<&BTreeSet<MountPoint>>,
    rendered: &Rendered<'_>,
) -> Result<(), String> {
    points.into_iter().flatten().try_for_each(|point| {
        let files = rendered.get(point.volume.as_str()).and_then(|files| files.as_ref().ok());
        let is_file = files.zip(point.part.as_deref()).is_some_and(|(files, part)| files.contains_key(part));
        let created = mount_points::create(dir, &point.path, if is_file { EntryKind::File } else { EntryKind::Dir });
        created.map_err(|error| format!("create the mount point {}: {error}", point.path.display()))
    })
}

/// The path through which the agent reaches a volume. In-memory volumes are in the helper's mount namespace.
fn accessible_path(volume: &ResolvedVolume, sandbox: &RuntimePod) -> Result<PathBuf, String> {
    match volume.tmpfs {
        Some(_) => sandbox.through_helper(&volume.path).map_err(|error| error.to_string()),
        None => Ok(volume.path.clone()),
    }
}
