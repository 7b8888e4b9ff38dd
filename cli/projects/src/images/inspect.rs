//! Reads each image's digest and settings before a deployment.

use super::catalog::{CLUSTER_PREFIX, ClusterImages, cluster_images};
use crate::cluster::objects::Objects;
use crate::cluster::pod_spec::{ServiceSpec as _, image_of};
use crate::cluster::workload::Workload;
use crate::containers::{self, helper};
use anyhow::{Context as _, ensure};
use futures_util::{StreamExt as _, stream};
use serde::Serialize;
use skiff_client::kinds::{Node, PodSpecExt as _, ResourceExt as _};
use skiff_compose::pins::DIGEST;
use skiff_compose::{Conversion, Image, Record};
use skiff_console::progress::ProgressArgs;
use skiff_json::{Value, json};
use skiff_oci::ImageName;
use skiff_types::compose::{IMAGE_FIELDS, IMAGE_IDS, INSPECT_COMMAND};
use skiff_types::meta;
use std::collections::{BTreeMap, BTreeSet};

const PULLS_MAX: usize = 4;

/// When a node looks for a new image under a tag. The names are those of `imagePullPolicy`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub enum PullPolicy {
    Always,
    IfNotPresent,
    Never,
}

impl PullPolicy {
    /// Reads a service's `pull_policy`. Any period, such as `daily`, counts as always.
    pub fn of(text: &str) -> PullPolicy {
        match text {
            "missing" | "if_not_present" | "build" => PullPolicy::IfNotPresent,
            "never" => PullPolicy::Never,
            _ => PullPolicy::Always,
        }
    }
}

/// The ID of an image in a project's record.
pub fn recorded_id(image: &Value) -> &str {
    meta::str_at(image, &["Id"])
}

/// Fails unless each image that does not run yet is in the cluster, or can be pulled.
pub async fn ensure_available(
    objects: &Objects,
    conversion: &Conversion,
    live: &[Workload],
    progress: ProgressArgs,
) -> anyhow::Result<()> {
    let stored = cluster_images(objects).await;
    let is_deployed =
        |image: &str| live.iter().flat_map(|workload| workload.specs()).any(|spec| image_of(spec) == image);

    for workload in Workload::all(conversion.objects()).iter().filter(|workload| !workload.is_scaled_to_zero()) {
        for spec in workload.specs() {
            let image = image_of(spec);
            if is_deployed(image) || stored.has_pinned(image) {
                continue;
            }

            let _step = progress.step(format!("pulling {image}"));
            let policy = if spec.image_pull_policy.as_deref() == Some("Never") {
                PullPolicy::Never
            } else {
                PullPolicy::IfNotPresent
            };
            from_node(objects, image, policy, workload.node_selector())
                .await
                .with_context(|| format!("the image {image}"))?;
        }
    }
    Ok(())
}

/// Gives the images that the cluster's registry has their digests in the record.
fn record_digests(stored: &ClusterImages, conversion: &Conversion, nodes: &[Node], record: &mut Record) {
    let architectures: BTreeSet<_> = nodes.iter().filter_map(|node| node.label("kubernetes.io/arch")).collect();

    for image in &conversion.images {
        let Some(found) = stored.get(&image.name).filter(|found| !found.manifest.is_empty()) else { continue };
        let Some(recorded) = record.images.get_mut(&image.name) else { continue };
        if recorded_id(recorded) != found.digest.as_str() {
            continue;
        }

        // The cluster may have one platform of it, so that the other nodes pull theirs by the tag.
        if architectures.len() > 1 && image.build.is_none() && !image.name.starts_with(CLUSTER_PREFIX) {
            eprintln!(
                "warning: {0} follows its tag, because the nodes have several architectures; to pin it, give its \
                 digest in the file, or run `skiff image rm {0}`",
                image.name
            );
            recorded[DIGEST] = Value::Null;
        } else {
            recorded[DIGEST] = found.manifest.as_str().into();
        }
    }
}

/// An image whose settings the record lacks.
struct Inspection<'a> {
    image: &'a Image,
    /// Its ID in the cluster's registry.
    id: Option<&'a String>,
    /// The `imagePullPolicy` for a node that inspects it.
    policy: PullPolicy,
    workload: &'a Workload,
}

/// Updates the images in the record, and returns the failures. `pull` replaces the services' own policies.
pub async fn inspect_all(
    pull: Option<PullPolicy>,
    objects: &Objects,
    conversion: &Conversion,
    nodes: &[Node],
    record: &mut Record,
    progress: ProgressArgs,
) -> Vec<String> {
    let stored = cluster_images(objects).await;
    let workloads = Workload::all(conversion.objects());
    let mut unknown = BTreeMap::new();
    for image in &conversion.images {
        let id = stored.get(&image.name).map(|found| &found.digest);
        let policy = match pull.unwrap_or_else(|| PullPolicy::of(&image.pull_policy)) {
            // A node gets these from the cluster's registry.
            PullPolicy::Never if id.is_some() || image.build.is_some() => PullPolicy::IfNotPresent,
            policy => policy,
        };

        let is_current = record.images.get(&image.name).is_some_and(|known| match id {
            Some(id) => recorded_id(known) == id.as_str(),
            None if known.get(DIGEST).is_none() => false,
            None => policy != PullPolicy::Always && image.build.is_none() && !image.name.starts_with(CLUSTER_PREFIX),
        });

        let workload = workloads.iter().find(|workload| workload.spec_of(&image.service).is_some());
        if let Some(workload) = workload
            && !workload.is_scaled_to_zero()
            && !is_current
        {
            unknown.insert(&image.name, Inspection { image, id, policy, workload });
        }
    }

    let inspect = async |Inspection { image, id, policy, workload }: Inspection<'_>| {
        if let Some(id) = id {
            match from_registry(objects, &image.name, id).await {
                Ok(found) => return Ok((image.name.clone(), Some(found))),
                Err(error) => tracing::debug!(image.name, "cannot read the configuration: {error:#}"),
            }
        }
        let _step = progress.step(format!("pulling {}", image.name));
        let found = from_node(objects, &image.name, policy, workload.node_selector()).await;
        found
            .map(|found| (image.name.clone(), found))
            .with_context(|| format!("the image {} of {}", image.name, image.service))
    };

    let mut results = stream::iter(unknown.into_values()).map(&inspect).buffered(PULLS_MAX);
    let mut failures = Vec::new();
    while let Some(result) = results.next().await {
        match result {
            Ok((name, Some(found))) => {
                record.images.insert(name, found);
            }
            Ok((name, None)) => eprintln!(
                "warning: a node of an earlier release cannot report the VOLUME and HEALTHCHECK of {name}; run \
                     `skiff upgrade`, or name them in the file"
            ),
            Err(error) => failures.push(format!("{error:#}")),
        }
    }

    record_digests(&stored, conversion, nodes, record);
    failures
}

/// Fails if a container of an earlier release has an image's `VOLUME` among its own files, which a stop would delete.
pub async fn ensure_volumes_are_mounted(objects: &Objects, services: &[String]) -> anyhow::Result<()> {
    for container in containers::list(objects, services).await? {
        if !container.is_running() || container.pod.annotation(IMAGE_IDS).is_some() {
            continue;
        }

        let Some(spec) = container.pod.containers().first() else { continue };
        let image = from_node(objects, image_of(spec), PullPolicy::IfNotPresent, None).await?.unwrap_or_default();
        for (path, _) in image["Volumes"].as_object().into_iter().flatten() {
            let mut mounts = spec.volume_mounts.iter().flatten();
            ensure!(
                mounts.any(|mount| std::path::Path::new(path).starts_with(&mount.mount_path)),
                "{} would lose {path}, which an earlier release left in its container; `skiff compose up` moves it to a \
                 volume, or with several replicas, `up --force-recreate` discards it",
                container.service
            );
        }
    }
    Ok(())
}

async fn from_registry(objects: &Objects, image: &str, id: &str) -> anyhow::Result<Value> {
    let repository = ImageName::parse(image)?.family();
    let document =
        objects.api.get(&format!("/v2/{}/blobs/{id}", repository.trim_start_matches(CLUSTER_PREFIX))).await?;
    ensure!(document["rootfs"].is_object(), "{id} is not an image configuration");

    let mut description = json!({"Id": id});
    for key in IMAGE_FIELDS {
        description[key] = document["config"][key].clone();
    }
    Ok(description)
}

/// Has a node pull the image, with its mirrors and the namespace's pull secrets. `None` if the node is too old.
async fn from_node(
    objects: &Objects,
    image: &str,
    policy: PullPolicy,
    node_selector: Option<&BTreeMap<String, String>>,
) -> anyhow::Result<Option<Value>> {
    let mut pod = helper::pod(objects, image, &[INSPECT_COMMAND]);
    pod["spec"]["containers"][0]["imagePullPolicy"] = json!(policy);

    // Whether the service fits there is checked later.
    let selector = node_selector.into_iter().flatten();
    let terms: Value = selector
        .map(|(key, value)| json!({"weight": 100, "preference": {"matchExpressions": [{"key": key, "operator": "In", "values": [value]}]}}))
        .collect();
    pod["spec"]["affinity"]["nodeAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"] = terms;

    helper::with_pod(objects, &pod, async |container| {
        let message = container.exit().and_then(|exit| exit.message.as_deref()).unwrap_or_default();
        let mut description = skiff_json::from_str(message).ok().filter(Value::is_object);
        if let Some(description) = &mut description {
            description[DIGEST] = json!(container.image_digest(image));
        }
        Ok(description)
    })
    .await
}
