//! `skiff compose pull` and `build`. Also reads each image's digest and settings before a deployment.

use super::containers::{self, specs};
use super::helper;
use super::objects::{Objects, if_permitted, template};
use super::project::{ConvertArgs, ProjectArgs};
use super::survey::Survey;
use anyhow::{Context as _, ensure};
use futures_util::{StreamExt as _, stream};
use skiff_compose::pins::DIGEST;
use skiff_compose::{Build, Conversion, Image, Project, Record, Settings, dns_label};
use skiff_console::progress::ProgressArgs;
use skiff_json::{Value, json};
use skiff_oci::ImageName;
use skiff_routes::images::ImageRecord;
use skiff_types::compose::{IMAGE_FIELDS, IMAGE_IDS, INSPECT_COMMAND};
use skiff_types::meta;
use std::collections::{BTreeMap, BTreeSet};

const PULLS_MAX: usize = 4;
const CLUSTER_PREFIX: &str = "skiff.local/";

#[derive(clap::Args, Clone, Debug, Default)]
pub struct ImageArgs {
    /// Build images even if the cluster has them
    #[arg(long)]
    build: bool,
    /// Build no image
    #[arg(long, conflicts_with = "build")]
    no_build: bool,
    /// When to look for a new image under each tag [default: the service's pull_policy]
    #[arg(long, value_parser = ["always", "missing", "never", "policy"])]
    pull: Option<String>,
    /// Accepted for compatibility
    #[arg(long, hide = true)]
    quiet_pull: bool,
}

/// Fetch the newest image under each tag; the next `up` runs it
#[derive(clap::Args, Debug)]
pub struct PullArgs {
    /// Only these services
    services: Vec<String>,
    /// Also pull the images of their dependencies
    #[arg(long)]
    include_deps: bool,
    /// Pull what is available, and succeed
    #[arg(long)]
    ignore_pull_failures: bool,
    /// Accepted for compatibility; images with `build` are always skipped
    #[arg(long, hide = true)]
    ignore_buildable: bool,
    #[command(flatten)]
    progress: ProgressArgs,
}

/// Build images and push them to the cluster; the next `up` runs them
#[derive(clap::Args, Debug)]
pub struct BuildArgs {
    /// Only these services
    services: Vec<String>,
    /// Do not use the build cache
    #[arg(long)]
    no_cache: bool,
    /// Look for newer base images
    #[arg(long)]
    pull: bool,
    /// Set a build argument; repeatable
    #[arg(long, value_name = "NAME=VALUE")]
    build_arg: Vec<String>,
    #[command(flatten)]
    progress: ProgressArgs,
}

fn is_selected(services: &[String], image: &Image) -> bool {
    services.is_empty() || services.iter().any(|name| dns_label(name) == image.service)
}

pub async fn pull(project: &ProjectArgs, args: PullArgs) -> anyhow::Result<()> {
    let objects = &project.connect()?;
    let mut conversion = project.convert(&ConvertArgs::of(args.services.clone()))?;
    conversion.images.retain(|image| image.build.is_none() && image.pull_policy != "never");
    conversion.images.retain(|image| args.include_deps || is_selected(&args.services, image));

    let mut survey = Survey::load(objects).await?;
    project.ensure_is_deployed_project(objects, &survey).await?;
    survey.ensure_namespace(objects).await?;

    let before = survey.stored.record.images.clone();
    let flags = ImageArgs { pull: Some("always".into()), ..ImageArgs::default() };
    let failures =
        flags.inspect_all(objects, &conversion, &survey.nodes, &mut survey.stored.record, args.progress).await;
    survey.stored.save(objects).await?;
    for (name, image) in survey.stored.record.images.iter().filter(|_| !args.progress.quiet) {
        if before.get(name).is_none_or(|old| old["Id"] != image["Id"]) {
            outln!("{name} is now {}", meta::str_at(image, &["Id"]));
        }
    }

    ensure!(failures.is_empty() || args.ignore_pull_failures, "{}", failures.join("\n"));
    for failure in &failures {
        eprintln!("warning: {failure}");
    }
    Ok(())
}

fn selected_builds(file: &Project, settings: &Settings) -> anyhow::Result<Vec<Build>> {
    let images = skiff_compose::convert(file, settings)?.images.into_iter();
    Ok(images.filter(|image| is_selected(&settings.services, image)).filter_map(|image| image.build).collect())
}

pub async fn build(project: &ProjectArgs, args: BuildArgs) -> anyhow::Result<()> {
    let file = project.load()?;
    let mut settings = project.settings(&file, &ConvertArgs::of(args.services.clone()));
    if selected_builds(&file, &settings)?.is_empty() {
        return Ok(());
    }

    // The images have the project's name. A user who may only push them cannot read the project.
    let objects = &project.connect()?;
    if let Some(survey) = if_permitted(Survey::load(objects).await)? {
        project.ensure_is_deployed_project(objects, &survey).await?;
        settings.restraint = survey.restraint;
    }

    for mut build in selected_builds(&file, &settings)? {
        build.flags.extend(args.build_arg.iter().map(|pair| format!("--build-arg={pair}")));
        for (is_set, flag) in [(args.no_cache, "--no-cache"), (args.pull, "--pull")] {
            if is_set && !build.flags.iter().any(|other| other == flag) {
                build.flags.push(flag.into());
            }
        }
        build_image(project, &build, args.progress).await?;
    }
    Ok(())
}

async fn build_image(project: &ProjectArgs, build: &Build, progress: ProgressArgs) -> anyhow::Result<()> {
    let mut command = tokio::process::Command::from(skiff_base::process::self_command());
    command
        .args(["build", "--push", &format!("--tag={}", full_name(&build.image))])
        .args(&build.flags)
        .args(project.cluster.arguments());
    command.args(progress.quiet.then_some("--quiet")).arg(&build.context).stdout(std::io::stderr());
    ensure!(command.status().await?.success(), "building {} failed; no service was changed", build.image);
    Ok(())
}

fn full_name(image: &str) -> String {
    ImageName::parse(image).map_or_else(|_| image.to_owned(), |name| name.to_string())
}

/// The images in the cluster's registry.
pub struct ClusterImages(Vec<ImageRecord>);

impl ClusterImages {
    pub fn get(&self, image: &str) -> Option<&ImageRecord> {
        let name = full_name(image);
        self.0.iter().find(|record| record.reference == name)
    }

    pub fn with_id(&self, id: &str) -> Option<&ImageRecord> {
        self.0.iter().find(|record| record.digest == id)
    }

    /// Whether it has a pinned image under any name of its repository.
    fn has_pinned(&self, image: &str) -> bool {
        let Ok(name) = ImageName::parse(image) else { return false };
        let is_in_repository = |record: &ImageRecord| {
            ImageName::parse(&record.reference).is_ok_and(|other| other.family() == name.family())
        };

        let digest = name.digest.as_ref().map(|digest| digest.as_str());
        self.0.iter().any(|record| Some(record.manifest.as_str()) == digest && is_in_repository(record))
    }
}

/// A user who may not list them gets none, and has the nodes inspect each image.
pub async fn cluster_images(objects: &Objects) -> ClusterImages {
    let listed = objects.api.images().await.inspect_err(|error| tracing::debug!("cannot list the images: {error:#}"));
    ClusterImages(listed.unwrap_or_default())
}

/// Fails unless each image that does not run yet is in the cluster, or can be pulled.
pub async fn ensure_available(
    objects: &Objects,
    conversion: &Conversion,
    live: &[Value],
    progress: ProgressArgs,
) -> anyhow::Result<()> {
    let stored = cluster_images(objects).await;
    let is_deployed = |image: &str| live.iter().map(template).flat_map(specs).any(|spec| spec["image"] == image);

    for workload in conversion.objects().filter(|workload| workload["spec"]["replicas"] != 0) {
        for spec in specs(template(workload)) {
            let image = meta::str_at(spec, &["image"]);
            if is_deployed(image) || stored.has_pinned(image) {
                continue;
            }

            let _step = progress.step(format!("pulling {image}"));
            let policy = if spec["imagePullPolicy"] == "Never" { "Never" } else { "IfNotPresent" };
            from_node(objects, image, policy, workload).await.with_context(|| format!("the image {image}"))?;
        }
    }
    Ok(())
}

/// Gives the images that the cluster's registry has their digests in the record.
fn record_digests(stored: &ClusterImages, conversion: &Conversion, nodes: &[Value], record: &mut Record) {
    let architectures: BTreeSet<_> = nodes.iter().filter_map(|node| meta::label(node, "kubernetes.io/arch")).collect();

    for image in &conversion.images {
        let Some(found) = stored.get(&image.name).filter(|found| !found.manifest.is_empty()) else { continue };
        let Some(recorded) = record.images.get_mut(&image.name) else { continue };
        if recorded["Id"] != found.digest.as_str() {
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
    policy: &'a str,
    workload: &'a Value,
}

impl ImageArgs {
    /// Builds the images that the cluster lacks, or all on request.
    pub async fn build_all(
        &self,
        objects: &Objects,
        project: &ProjectArgs,
        conversion: &Conversion,
        progress: ProgressArgs,
    ) -> anyhow::Result<()> {
        for image in conversion.images.iter().filter(|_| !self.no_build) {
            let Some(build) = &image.build else { continue };
            if self.build || image.pull_policy == "build" || cluster_images(objects).await.get(&image.name).is_none() {
                build_image(project, build, progress).await?;
            }
        }
        Ok(())
    }

    /// Updates the images in the record, and returns the failures.
    pub async fn inspect_all(
        &self,
        objects: &Objects,
        conversion: &Conversion,
        nodes: &[Value],
        record: &mut Record,
        progress: ProgressArgs,
    ) -> Vec<String> {
        let stored = cluster_images(objects).await;
        let mut unknown = BTreeMap::new();
        for image in &conversion.images {
            let policy = match self.pull.as_deref().filter(|policy| *policy != "policy").unwrap_or(&image.pull_policy) {
                "missing" | "if_not_present" | "build" | "never" => "IfNotPresent",
                _ => "Always",
            };

            let id = stored.get(&image.name).map(|found| &found.digest);
            let is_current = record.images.get(&image.name).is_some_and(|known| match id {
                Some(id) => known["Id"] == id.as_str(),
                None if known.get(DIGEST).is_none() => false,
                None => policy != "Always" && image.build.is_none() && !image.name.starts_with(CLUSTER_PREFIX),
            });
            let is_offline =
                id.is_none() && image.build.is_none() && self.pull.as_ref().unwrap_or(&image.pull_policy) == "never";

            let runs_it =
                |workload: &&Value| specs(template(workload)).any(|spec| spec["name"] == image.service.as_str());
            let workload = conversion.objects().find(runs_it).filter(|workload| workload["spec"]["replicas"] != 0);
            if let Some(workload) = workload.filter(|_| !is_current) {
                let policy = if is_offline { "Never" } else { policy };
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
            let found = from_node(objects, &image.name, policy, workload).await;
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
}

/// Fails if a container of an earlier release has an image's `VOLUME` among its own files, which a stop would delete.
pub async fn ensure_volumes_are_mounted(objects: &Objects, services: &[String]) -> anyhow::Result<()> {
    for container in containers::list(objects, services).await? {
        if !container.is_running() || meta::annotation(&container.pod, IMAGE_IDS).is_some() {
            continue;
        }

        let spec = &container.pod["spec"]["containers"][0];
        let image =
            from_node(objects, meta::str_at(spec, &["image"]), "IfNotPresent", &Value::Null).await?.unwrap_or_default();
        for (path, _) in image["Volumes"].as_object().into_iter().flatten() {
            let mut mounts = meta::list_at(spec, &["volumeMounts"]).iter();
            ensure!(
                mounts.any(|mount| std::path::Path::new(path).starts_with(meta::str_at(mount, &["mountPath"]))),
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
async fn from_node(objects: &Objects, image: &str, policy: &str, workload: &Value) -> anyhow::Result<Option<Value>> {
    let mut pod = helper::pod(objects, image, &[INSPECT_COMMAND]);
    pod["spec"]["containers"][0]["imagePullPolicy"] = policy.into();

    // Whether the service fits there is checked later.
    let selector = template(workload)["spec"]["nodeSelector"].as_object().into_iter().flatten();
    let terms: Value = selector
        .map(|(key, value)| json!({"weight": 100, "preference": {"matchExpressions": [{"key": key, "operator": "In", "values": [value]}]}}))
        .collect();
    pod["spec"]["affinity"]["nodeAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"] = terms;

    helper::with_pod(objects, &pod, async |container| {
        let message = meta::str_at(container.status(), &["state", "terminated", "message"]);
        let mut description = skiff_json::from_str(message).ok().filter(Value::is_object);
        if let Some(description) = &mut description {
            description[DIGEST] = json!(container.image_digest(image));
        }
        Ok(description)
    })
    .await
}
