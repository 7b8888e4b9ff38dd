//! Reads each image's digest and settings before a deployment.

use super::catalog::{CLUSTER_PREFIX, ClusterImages, cluster_images};
use super::copies;
use crate::containers::helper;
use anyhow::{Context as _, anyhow, ensure};
use futures_util::{StreamExt as _, stream};
use serde::Serialize;
use skiff_base::escape::Escape as _;
use skiff_client::kinds::{Node, ResourceExt as _};
use skiff_compose::pins::DIGEST;
use skiff_compose::{Conversion, Image, Record};
use skiff_compose_proto::annotations::{IMAGE_FIELDS, INSPECT_COMMAND};
use skiff_console::progress::ProgressArgs;
use skiff_deploy::cluster::objects::Objects;
use skiff_deploy::cluster::pod_spec::{ServiceSpec as _, image_of};
use skiff_deploy::cluster::workload::Workload;
use skiff_json::{Value, json};
use skiff_oci::ImageName;
use skiff_types::meta;
use std::collections::{BTreeMap, BTreeSet};

const PULLS_MAX: usize = 4;
/// Marks an image in the record, so that an unreachable registry does not delay every deployment.
const COPY_FAILED: &str = "CopyFailed";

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

/// Gives the entry of an image that a dry run does not build an ID that no running image has.
pub fn assume_built(image: &mut Value) {
    image["Id"] = "sha256:unbuilt".into();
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
            if is_deployed(image) || stored.has_pinned(image) || stored.has_copy(image, &objects.api.namespace) {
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

/// What the record and the cluster have of an image.
#[derive(Clone, Copy)]
struct Knowledge {
    /// The record's entry needs no update.
    is_current: bool,
    /// The cluster has the image under its name.
    is_in_cluster: bool,
    /// It comes from another registry, and the server can copy it.
    can_be_copied: bool,
    /// The cluster lacks the recorded digest, and no copy of that has failed.
    lacks_copy: bool,
}

#[derive(Debug, PartialEq)]
enum Step {
    ReadFromCluster,
    /// Copy what the tag names now.
    Copy,
    /// Copy the recorded digest, which changes no service.
    CopyRecorded,
    PullOnNode,
}

impl Knowledge {
    fn step(self) -> Option<Step> {
        match self {
            Knowledge { is_current: true, is_in_cluster: false, can_be_copied: true, lacks_copy: true } => {
                Some(Step::CopyRecorded)
            }
            Knowledge { is_current: true, .. } => None,
            Knowledge { is_in_cluster: true, .. } => Some(Step::ReadFromCluster),
            Knowledge { can_be_copied: true, .. } => Some(Step::Copy),
            _ => Some(Step::PullOnNode),
        }
    }
}

/// An image whose settings the record lacks, or of which the cluster lacks a copy.
struct Inspection<'a> {
    image: &'a Image,
    step: Step,
    /// Its ID in the cluster's registry.
    id: Option<&'a String>,
    /// Its settings, if the server has reported them.
    reported: Option<&'a Value>,
    recorded: Value,
    /// The `imagePullPolicy` for a node that inspects it.
    policy: PullPolicy,
    workload: &'a Workload,
}

impl Inspection<'_> {
    /// Returns the new entry for the record. COMPAT(0.2): `None` from those nodes.
    async fn run(&self, objects: &Objects, progress: ProgressArgs) -> anyhow::Result<Option<Value>> {
        let name = &self.image.name;
        if let Some(reported) = self.reported {
            return Ok(Some(self.keep_if_same(reported.clone())));
        }
        if let Some(id) = self.id {
            match from_registry(objects, name, id).await {
                Ok(found) => return Ok(Some(found)),
                Err(error) => tracing::debug!(name, "cannot read the configuration: {error:#}"),
            }
        }

        let _step = progress.step(format!("pulling {name}"));
        let on_node = from_node(objects, name, self.policy, self.workload.node_selector());
        let reference = match self.step {
            Step::ReadFromCluster | Step::PullOnNode => return on_node.await,
            Step::CopyRecorded => pinned(name, &self.recorded).unwrap_or_else(|| name.clone()),
            Step::Copy => name.clone(),
        };
        let failure = match copies::store(objects, &reference).await {
            // The server may describe another platform than the node did, which would replace the pods.
            Ok(_) if self.step == Step::CopyRecorded => return Ok(Some(self.recorded.clone())),
            Ok(found) => return Ok(Some(self.keep_if_same(found))),
            Err(error) => format!("{error:#}").one_line(),
        };

        // A node may have the image, or reach a registry that the server's node does not.
        let mut found = match self.step {
            Step::CopyRecorded => Some(self.recorded.clone()),
            _ => on_node.await.map_err(|error| anyhow!("{failure}\na pod cannot pull it either: {error:#}"))?,
        };
        eprintln!(
            "warning: a failover needs the registry of {name}, until `skiff compose pull` can copy it to the cluster: {failure}"
        );
        if let Some(found) = &mut found {
            found[COPY_FAILED] = true.into();
        }
        Ok(found)
    }

    /// Each platform of one digest has its own ID, and another ID would replace the pods.
    fn keep_if_same(&self, mut found: Value) -> Value {
        if found[DIGEST] == self.recorded[DIGEST] && self.id.is_none() {
            found["Id"] = self.recorded["Id"].clone();
        }
        found
    }
}

/// The image with the digest of its entry in the record.
fn pinned(image: &str, recorded: &Value) -> Option<String> {
    if image.contains('@') { Some(image.into()) } else { Some(format!("{image}@{}", recorded[DIGEST].as_str()?)) }
}

/// Updates the images in the record, copies those of other registries to the cluster, and returns the failures. `pull`
/// replaces the services' own policies.
pub async fn inspect_all(
    pull: Option<PullPolicy>,
    objects: &Objects,
    conversion: &Conversion,
    nodes: &[Node],
    record: &mut Record,
    progress: ProgressArgs,
) -> Vec<String> {
    let names = conversion.images.iter().map(|image| image.name.clone());
    let pins = names.clone().filter_map(|name| pinned(&name, record.images.get(&name)?));
    let references = names.chain(pins).collect();
    let (stored, reports) = tokio::join!(cluster_images(objects), copies::in_cluster(objects, references));
    let report_of = |reference: &str| reports.as_ref()?.get(reference);
    let workloads = Workload::all(conversion.objects());

    let mut inspections = BTreeMap::new();
    for image in &conversion.images {
        let id = stored.get(&image.name).map(|found| &found.digest);
        let policy = match pull.unwrap_or_else(|| PullPolicy::of(&image.pull_policy)) {
            // A node gets these from the cluster's registry.
            PullPolicy::Never if id.is_some() || image.build.is_some() => PullPolicy::IfNotPresent,
            policy => policy,
        };

        let recorded = record.images.get(&image.name).cloned().unwrap_or_default();
        let is_outside = !image.name.starts_with(CLUSTER_PREFIX);
        let has_digest = recorded.get(DIGEST).is_some();
        // COMPAT(0.3): those entries have no digest, and only a node knows which image runs under that tag.
        let may_follow_tag = recorded.is_null() || has_digest || policy == PullPolicy::Always;
        let reported = report_of(&image.name);
        let knowledge = Knowledge {
            is_current: match id {
                Some(id) => recorded_id(&recorded) == id.as_str(),
                None => has_digest && policy != PullPolicy::Always && image.build.is_none() && is_outside,
            },
            is_in_cluster: id.is_some() || reported.is_some(),
            can_be_copied: reports.is_some() && is_outside && policy != PullPolicy::Never && may_follow_tag,
            lacks_copy: recorded[COPY_FAILED] != true
                && pinned(&image.name, &recorded).is_some_and(|pin| report_of(&pin).is_none()),
        };

        let workload = workloads.iter().find(|workload| workload.spec_of(&image.service).is_some());
        if let Some(workload) = workload
            && !workload.is_scaled_to_zero()
            && let Some(step) = knowledge.step()
        {
            inspections.insert(&image.name, Inspection { image, step, id, reported, recorded, policy, workload });
        }
    }

    let runs = stream::iter(inspections.values()).map(|inspection| inspection.run(objects, progress));
    let results: Vec<_> = runs.buffered(PULLS_MAX).collect().await;
    let mut failures = Vec::new();
    for ((&name, inspection), result) in inspections.iter().zip(results) {
        match result {
            Ok(Some(found)) => _ = record.images.insert(name.clone(), found),
            Ok(None) => eprintln!(
                "warning: a node of an earlier release cannot report the VOLUME and HEALTHCHECK of {name}; run \
                 `skiff upgrade`, or name them in the file"
            ),
            Err(error) => failures.push(format!("the image {name} of {}: {error:#}", inspection.image.service)),
        }
    }

    record_digests(&stored, conversion, nodes, record);
    failures
}

/// The record's entry for an image that a release has pinned, wherever its tag points now.
pub(super) async fn describe_pinned(objects: &Objects, reference: &str, id: &str) -> anyhow::Result<Value> {
    let reported = copies::in_cluster(objects, [reference.to_owned()].into()).await.unwrap_or_default();
    let mut found = match reported.into_values().next() {
        Some(found) => found,
        None => match from_registry(objects, reference, id).await {
            Ok(found) => found,
            Err(_) => {
                from_node(objects, reference, PullPolicy::IfNotPresent, None).await?.context("no node reports it")?
            }
        },
    };

    // The server may describe another platform, whose ID would replace the pods.
    found["Id"] = id.into();
    found[DIGEST] = json!(reference.split_once('@').map(|(_, digest)| digest));
    Ok(found)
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

/// Has a node pull the image, with its mirrors and the namespace's pull secrets. COMPAT(0.2): `None` from those nodes.
pub(crate) async fn from_node(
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_image_that_the_cluster_lacks_is_copied() {
        for (facts, expected) in [
            ("current copyable", None),
            ("current copyable uncopied", Some(Step::CopyRecorded)),
            ("current uncopied", None),
            ("stored copyable", Some(Step::ReadFromCluster)),
            ("copyable", Some(Step::Copy)),
            ("", Some(Step::PullOnNode)),
        ] {
            let [is_current, is_in_cluster, can_be_copied, lacks_copy] =
                ["current", "stored", "copyable", "uncopied"].map(|fact| facts.contains(fact));

            assert_eq!(Knowledge { is_current, is_in_cluster, can_be_copied, lacks_copy }.step(), expected, "{facts}");
        }
    }
}
