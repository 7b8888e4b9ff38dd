//! COMPAT(0.2): preserves the files that a release without records left in a container, under its image's `VOLUME`.
//!
//! They are copied to the service's new volume. Replicas get no lasting volume, so they keep their pods until an edit.

use super::helper::{FALLBACK_IMAGE, IDLE, MOUNT_POINT, with_volume};
use crate::containers::captured::Captured;
use crate::containers::exec::{self, succeeds};
use crate::containers::{self, Container, copy};
use crate::images::inspect::{PullPolicy, from_node, recorded_id};
use crate::project::survey::Survey;
use anyhow::{Context as _, bail, ensure};
use sha2::{Digest as _, Sha256};
use skiff_client::kinds::{self, Pod, PodSpecExt as _, PodTemplateSpec, ResourceExt as _, VolumeMount, decode};
use skiff_client::{Patch, ResultExt as _};
use skiff_compose::{Conversion, HASH_ANNOTATION, Service};
use skiff_compose_proto::annotations::IMAGE_IDS;
use skiff_deploy::cluster::object::Object as _;
use skiff_deploy::cluster::objects::Objects;
use skiff_deploy::cluster::pod_spec::{ServiceSpec as _, image_of};
use skiff_deploy::cluster::waiting::watch_until;
use skiff_deploy::cluster::workload::{Workload, WorkloadKind, template};
use skiff_json::{Value, json};
use skiff_types::meta;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead as _, Seek as _};
use std::path::Path;
use std::time::Duration;

/// How often a running container's files are read, until two passes agree.
const PASSES_MAX: usize = 5;
/// Allows for the pull of [`FALLBACK_IMAGE`].
const READER_TIMEOUT: Duration = Duration::from_secs(300);
/// Prints the root of the first process in another container, from the PID in `$0` on.
const FIND_ROOT: &str = r#"own=$(readlink /proc/self/ns/mnt)
for pid in $(ls /proc | grep '^[0-9]' | sort -n); do
  other=$(readlink /proc/$pid/ns/mnt) && [ $pid -ge $0 ] && [ "$other" != "$own" ] && exec echo /proc/$pid/root
done
exit 1"#;
/// Succeeds if the folder in `$0` is missing or empty.
const IS_EMPTY: &str = r#"test ! -e "$0" || { names=$(ls -A "$0") && test -z "$names"; }"#;
/// How much larger than twice its files an archive may be, because `tar` fills holes.
const HOLES_BYTES_MAX: u64 = 1 << 30;

/// Fails if such a container has an image's `VOLUME` among its own files, which a stop would delete.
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
                mounts.any(|mount| Path::new(path).starts_with(&mount.mount_path)),
                "{} would lose {path}, which an earlier release left in its container; `skiff compose up` moves it to a \
                 volume, or with several replicas, `up --force-recreate` discards it",
                container.service
            );
        }
    }
    Ok(())
}

/// The service's workload, if it was deployed without knowledge of its image.
fn earlier_workload<'s>(survey: &'s Survey, service: &Service) -> Option<&'s Workload> {
    let live = survey.workloads.iter().find(|live| live.name() == service.name);
    live.filter(|live| live.pod_annotation(IMAGE_IDS).is_none())
}

/// The mount points of a pod whose volume ends with it, or the others.
fn mount_points(pod: &PodTemplateSpec, is_ephemeral: bool) -> BTreeSet<&str> {
    let ends_with_pod = |mount: &VolumeMount| {
        pod.volumes().iter().any(|volume| volume.name == mount.name && volume.ephemeral.is_some())
    };

    pod.mounts().filter(|mount| ends_with_pod(mount) == is_ephemeral).map(|mount| mount.mount_path.as_str()).collect()
}

/// The fields of a container that both releases derive from the file in the same way.
fn shared_settings(spec: &kinds::Container) -> impl PartialEq {
    let kinds::Container { image, command, args, env, env_from, working_dir, resources, security_context, .. } = spec;
    (image, command, args, env, env_from, working_dir, resources, security_context)
}

/// Whether two pod templates, as the API server stores them, come from the same entry of a file.
fn is_same_service(before: &PodTemplateSpec, after: &PodTemplateSpec) -> bool {
    let labels = |pod: &PodTemplateSpec| pod.metadata.as_ref()?.labels.clone();

    before.specs().map(shared_settings).eq(after.specs().map(shared_settings))
        && labels(before) == labels(after)
        && mount_points(before, false) == mount_points(after, false)
}

/// Whether a ConfigMap or Secret has other content than its live version.
fn has_new_content(copy: &Value, live: &Value) -> bool {
    live["data"] != copy["data"] || live["binaryData"] != copy["binaryData"]
}

/// Whether a pod template was written for this build of its image.
fn runs_image(workload: &Workload, id: &str) -> bool {
    workload.pod_annotation(HASH_ANNOTATION).is_some_and(|hash| hash.ends_with(id))
}

/// Whether the files at `target` are in the container of `pod`, and the claim that they move to is still empty.
fn needs_copy(pod: &PodTemplateSpec, target: &str, claim: &str, workloads: &[Workload]) -> bool {
    // A claim with a user has data of its own.
    let is_used = workloads.iter().flat_map(|workload| workload.claim_names()).any(|name| name == claim);
    let is_mounted = mount_points(pod, false).iter().any(|point| point.trim_end_matches('/') == target);

    !is_used && !is_mounted
}

/// Leaves the pods of each unedited service whose replicas would get empty volumes in place of their files.
pub async fn keep_replicas(objects: &Objects, survey: &Survey, conversion: &mut Conversion) -> anyhow::Result<()> {
    let Conversion { services, images, record, .. } = conversion;

    for converted in services {
        let Some(live) = earlier_workload(survey, converted) else { continue };
        let Some((workload, parts)) = converted.objects.split_last_mut() else { continue };
        let Some(wanted) = Workload::read(workload) else { continue };
        let paths = Vec::from_iter(mount_points(&wanted.template, true)).join(", ");
        if paths.is_empty() || wanted.kind != live.kind || live.is_job() {
            continue;
        }

        let has_new_copy = parts.iter().any(|part| survey.find(part).is_some_and(|old| has_new_content(part, old)));
        let built = images.iter().find(|image| image.service == converted.name && image.build.is_some());
        let built_id = built.and_then(|image| record.images.get(&image.name)).map(recorded_id);
        let has_new_image = built_id.is_some_and(|id| !runs_image(live, id));

        let mut trial = workload.clone();
        if live.kind == WorkloadKind::Deployment {
            trial["spec"]["strategy"] = live.json()["spec"]["strategy"].clone();
        }
        let stored = objects.apply(&trial, true).await?;
        if has_new_copy || has_new_image || !is_same_service(&live.template, &decode(template(&stored))) {
            eprintln!("warning: the files in {paths} end with the present pods of {}", converted.name);
            continue;
        }

        eprintln!(
            "warning: {} keeps the pods of an earlier release, because they have files in {paths}. A change of its \
             image, command, variables, resources, privileges, networks or mounts discards those files, and any other \
             change waits for --force-recreate",
            converted.name
        );
        workload["spec"]["template"] = template(live.json()).clone();
        converted.image_volumes.clear();

        let is_missing = |copy: &&Value| !converted.objects.iter().any(|object| survey.find(object) == Some(copy));
        let copies = survey.live.iter().filter(|copy| matches!(meta::kind(copy), "ConfigMap" | "Secret"));
        let copies: Vec<_> =
            copies.filter(|copy| copy.service() == converted.name).filter(is_missing).cloned().collect();
        converted.objects.splice(..0, copies);
    }
    Ok(())
}

/// Fails if a container has files under a `VOLUME`, and is scaled to zero or gets another mount there.
pub async fn ensure_no_files_are_lost(
    objects: &Objects,
    survey: &Survey,
    conversion: &Conversion,
) -> anyhow::Result<()> {
    for converted in &conversion.services {
        let Some(live) = earlier_workload(survey, converted) else { continue };
        if converted.objects.last().and_then(Workload::read).is_some_and(|workload| workload.is_scaled_to_zero()) {
            ensure_volumes_are_mounted(objects, std::slice::from_ref(&converted.name)).await?;
        }

        let before = mount_points(&live.template, false);
        let was_mounted = |target: &&String| before.iter().any(|point| Path::new(target).starts_with(point));

        for target in converted.mounted_image_volumes.iter().filter(|target| !was_mounted(target)) {
            let running = containers::list(objects, std::slice::from_ref(&converted.name)).await?;
            for container in running.iter().filter(|container| container.is_running()) {
                ensure!(
                    succeeds(objects, container, &["sh", "-c", IS_EMPTY, target]).await?,
                    "{} has files in {target} of its container, which the new mount would discard; run `skiff compose up` \
                     once without that mount, which moves them to a volume, or pass --force-recreate\nno service was changed",
                    converted.name
                );
            }
        }
    }
    Ok(())
}

/// Copies the files of a service's container to its new volumes. Returns its workload if there were any.
pub async fn copy_to_volumes<'s>(
    objects: &Objects,
    survey: &'s Survey,
    service: &Service,
) -> anyhow::Result<Option<&'s Workload>> {
    let Some(live) = earlier_workload(survey, service) else { return Ok(None) };
    let Some(workload) = &service.objects.last().and_then(Workload::read) else { return Ok(None) };

    let mut copied = None;
    for (target, claim) in &service.image_volumes {
        if !needs_copy(&live.template, target, claim, &survey.workloads) {
            continue;
        }

        let running = containers::list(objects, std::slice::from_ref(&service.name)).await?;
        let Some(container) = running.iter().find(|container| container.is_running()) else { continue };

        let copy = async |helper: &Container| {
            let (reader, root) = reader_of(objects, container).await?;
            let dir = format!("{root}{target}");
            if succeeds(objects, &reader, &["test", "!", "-e", &dir]).await? {
                return Ok(());
            }

            let archive = steady_archive(objects, &reader, &dir).await?;
            copy::extract(objects, helper, MOUNT_POINT, Box::new(archive), true).await
        };
        with_volume(objects, Some(workload), claim, copy).await.with_context(|| {
            format!(
                "{0} keeps {target} in its container, and copying it to a volume failed; stop its clients and try again, or \
                 discard those files with `skiff compose down {0}`",
                service.name
            )
        })?;
        eprintln!("copied {target} of {} from its container to the volume {claim}", service.name);
        if running.len() > 1 {
            eprintln!("warning: the other replicas' files in {target} end with their pods");
        }
        copied = Some(live);
    }
    Ok(copied)
}

/// A container that has `tar`, and the path at which it sees the files of `container`.
async fn reader_of(objects: &Objects, container: &Container) -> anyhow::Result<(Container, String)> {
    if succeeds(objects, container, &["sh", "-c", "command -v tar && command -v du && env test -d /"]).await? {
        return Ok((container.clone(), String::new()));
    }

    let reader = add_reader(objects, container).await;
    let reader = reader.with_context(|| format!("its image has no tar, so it needs {FALLBACK_IMAGE} beside it"))?;

    // In a shared PID namespace, the first process is the pod's own.
    let is_shared = container.pod.spec.as_ref().is_some_and(|spec| spec.share_process_namespace == Some(true));
    let first_pid = if is_shared { "2" } else { "1" };
    let mut root = Captured::default();
    exec::check(objects, &reader, &["sh", "-c", FIND_ROOT, first_pid], Box::new(io::empty()), &mut root)
        .await
        .context("Pod Security lets no other container read its files")?;
    Ok((reader, String::from_utf8(root.0)?.trim_end().to_owned()))
}

/// Starts an ephemeral container in the PID namespace of `target`.
async fn add_reader(objects: &Objects, target: &Container) -> anyhow::Result<Container> {
    let name = format!("compose-reader-{:08x}", rand::random::<u32>());
    let pods = objects.of::<Pod>();
    let ephemeral = pods.clone().subresource("ephemeralcontainers");
    let add = async |security: &Value| {
        let spec = json!({
            "name": name, "image": FALLBACK_IMAGE, "imagePullPolicy": "IfNotPresent", "command": IDLE,
            "targetContainerName": target.service, "securityContext": security
        });
        let patch = json!({"spec": {"ephemeralContainers": [spec]}});
        ephemeral.patch(target.pod.name(), Patch::Strategic(&patch)).await
    };

    // Without this capability, only a process of the same user may read them.
    let privileged = json!({"runAsUser": 0, "runAsNonRoot": false, "capabilities": {"add": ["SYS_PTRACE"]}});
    if add(&privileged).await.if_permitted()?.is_none() {
        add(&json!(target.pod.containers().first().map(|spec| &spec.security_context))).await?;
    }

    let is_decided = |pod: &Pod| {
        let reader = Container::new(pod, &name);
        reader.is_running() || reader.exit().is_some() || reader.waiting_message().is_some()
    };
    let mut watch = pods.watch_one(target.pod.name());
    watch_until(&mut watch, READER_TIMEOUT, &|pods| pods.iter().all(is_decided)).await?;

    let reader = Container::new(watch.items().first().context("its pod was deleted")?, &name);
    let state = json!(reader.status().map(|status| &status.state));
    ensure!(reader.is_running(), "the container {name} did not start: {state}");
    Ok(reader)
}

/// An archive of a folder that did not change while it was read.
async fn steady_archive(objects: &Objects, container: &Container, dir: &str) -> anyhow::Result<File> {
    let mut usage = Captured::default();
    exec::check(objects, container, &["du", "-sk", dir], Box::new(io::empty()), &mut usage).await?;
    let used_kib: u64 = String::from_utf8_lossy(&usage.0).split('\t').next().unwrap_or_default().parse()?;
    let bytes_max = used_kib.saturating_mul(2 << 10).saturating_add(HOLES_BYTES_MAX);

    let mut previous = None;
    for _ in 0..PASSES_MAX {
        let mut archive = copy::download(objects, container, dir, ".", bytes_max).await?;
        let mut hasher = Sha256::new();
        let mut reader = io::BufReader::new(&archive);
        while let chunk @ [_, ..] = reader.fill_buf()? {
            hasher.update(chunk);
            let length = chunk.len();
            reader.consume(length);
        }

        let digest = hasher.finalize();
        if previous.replace(digest) == Some(digest) {
            archive.rewind()?;
            return Ok(archive);
        }
    }
    bail!("the files keep changing")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_never_overwrites_a_volume_in_use() {
        let container = json!({"volumeMounts": [{"name": "v", "mountPath": "/logs/"}]});
        let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "used"}});
        let workloads = [json!({"spec": {"template": {"spec": {"containers": [container], "volumes": [volume]}}}})];
        let workloads = workloads.map(Workload::fixture);

        for (target, claim, expected) in [("/db", "new", true), ("/db", "used", false), ("/logs", "new", false)] {
            assert_eq!(needs_copy(&workloads[0].template, target, claim, &workloads), expected, "{target} {claim}");
        }
    }

    #[test]
    fn only_an_edit_makes_a_service_differ() {
        let before = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"image": "db:1"}]}});
        let check = |container: Value, volume: Value, expected: bool| {
            let mut after = before.clone();
            after["spec"] = json!({"containers": [container], "volumes": [volume]});
            assert_eq!(is_same_service(&decode(&before), &decode(&after)), expected, "{after}");
        };
        let mounting = || json!({"image": "db:1", "volumeMounts": [{"name": "v", "mountPath": "/db"}]});

        check(mounting(), json!({"name": "v", "ephemeral": {}}), true);
        check(mounting(), json!({"name": "v", "hostPath": {}}), false);
        check(json!({"image": "db:1", "readinessProbe": {}}), json!({}), true);
        check(json!({"image": "db:2"}), json!({}), false);
        check(json!({"image": "db:1", "env": [{"name": "A"}]}), json!({}), false);
    }
}
