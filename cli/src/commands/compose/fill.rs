//! Gives new volumes their first content, before any service changes: a folder of this machine, or the files that an
//! earlier release left in a container under the image's `VOLUME`.

use super::containers::{self, Container, specs};
use super::objects::{Objects, claims_of, if_permitted, is_workload, template};
use super::survey::Survey;
use super::{cp, exec, helper};
use crate::progress::ProgressArgs;
use anyhow::{Context as _, bail};
use sha2::{Digest as _, Sha256};
use skiff_compose::{Conversion, Service};
use skiff_json::{Value, json};
use skiff_types::compose::IMAGE_IDS;
use skiff_types::meta;
use std::fs::File;
use std::io::{self, BufRead as _, Seek as _};

const MOUNT_POINT: &str = "/skiff-volume";
/// For services whose image has no `sh` or `tar`.
const FALLBACK_IMAGE: &str = "busybox:stable";
const IDLE: [&str; 3] = ["sh", "-c", "trap exit TERM; sleep 86400 & wait"];
/// How often a running container's files are read, until two passes agree.
const PASSES_MAX: usize = 5;

/// Copies the folders that the record lists as pending, so that an interrupted copy is repeated.
pub async fn from_folders(
    objects: &Objects,
    survey: &mut Survey,
    conversion: &Conversion,
    progress: ProgressArgs,
) -> anyhow::Result<()> {
    for (claim, source) in survey.stored.record.unfilled.clone() {
        let user = conversion.objects().find(|object| claims_of(template(object)).any(|name| name == claim));
        let Some(workload) = user else { continue };

        let about = format!("copying {} to the volume {claim}", source.display());
        let _step = progress.step(&about);
        let name = source.file_name().filter(|_| source.is_file()).map_or(".".into(), |name| name.to_string_lossy());
        let copy = async |helper: &Container| cp::upload(objects, helper, &source, MOUNT_POINT, &name, true).await;
        with_volume(objects, workload, &claim, copy).await.context(about)?;

        survey.stored.record.unfilled.remove(&claim);
        survey.stored.save(objects).await?;
    }
    Ok(())
}

/// Copies the files of a container whose image's volumes were not known when it was deployed. Returns its workload
/// if there were any.
pub async fn from_container<'s>(
    objects: &Objects,
    survey: &'s Survey,
    service: &Service,
) -> anyhow::Result<Option<&'s Value>> {
    let Some(workload) = service.objects.last() else { return Ok(None) };
    let live = survey.live.iter().find(|live| is_workload(live) && meta::name(live) == service.name);
    let Some(before) = live.map(template).filter(|pod| meta::annotation(pod, IMAGE_IDS).is_none()) else {
        return Ok(None);
    };

    let mut copied = None;
    for (target, claim) in &service.image_volumes {
        // A claim with a user has data of its own.
        if survey.live.iter().flat_map(|live| claims_of(template(live))).any(|name| name == claim) {
            continue;
        }
        let mut mounts = specs(before).flat_map(|spec| meta::list_at(spec, &["volumeMounts"]));
        if mounts.any(|mount| meta::str_at(mount, &["mountPath"]).trim_end_matches('/') == target) {
            continue;
        }
        let running = containers::list(objects, std::slice::from_ref(&service.name)).await?;
        let Some(container) = running.iter().find(|container| container.is_running()) else { continue };

        let copy = async |helper: &Container| {
            let test = exec::stream(
                objects,
                container,
                &["test", "!", "-e", target],
                false,
                Box::new(io::empty()),
                &mut io::sink(),
            )
            .await?;
            if test["status"] == "Success" {
                return Ok(());
            }
            let archive = steady_archive(objects, container, target).await?;
            cp::extract(objects, helper, MOUNT_POINT, Box::new(archive), true).await
        };
        with_volume(objects, workload, claim, copy).await.with_context(|| {
            format!(
                "{0} keeps {target} in its container, and copying it to a volume failed; stop its clients and try again, or \
                 discard those files with `skiff compose down {0}`",
                service.name
            )
        })?;
        eprintln!("copied {target} of {} from its container to the volume {claim}", service.name);
        copied = live;
    }
    Ok(copied)
}

/// An archive of a folder that did not change while it was read.
async fn steady_archive(objects: &Objects, container: &Container, dir: &str) -> anyhow::Result<File> {
    let mut previous = None;
    for _ in 0..PASSES_MAX {
        let mut archive = cp::download(objects, container, dir, ".").await?;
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

/// Runs `copy` in a pod that mounts the claim on a node where the workload can run, and syncs the result.
async fn with_volume(
    objects: &Objects,
    workload: &Value,
    claim: &str,
    copy: impl AsyncFn(&Container) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let spec = &template(workload)["spec"];
    let own = &spec["containers"][0];
    for image in [meta::str_at(own, &["image"]), FALLBACK_IMAGE] {
        let mut pod = helper::pod(objects, image, &IDLE);
        pod["spec"]["nodeSelector"] = spec["nodeSelector"].clone();
        let volume = |name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
        pod["spec"]["volumes"] = claims_of(template(workload)).map(volume).collect();
        pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": claim, "mountPath": MOUNT_POINT}]);

        // Only root can keep the owners. Where that is denied, the files belong to the service's user.
        let mut as_root = pod.clone();
        as_root["spec"]["containers"][0]["securityContext"] = json!({"runAsUser": 0});
        if if_permitted(objects.create_pod(&as_root, true).await)?.is_some() {
            pod = as_root;
        } else if let Some(user) = own["securityContext"].get("runAsUser") {
            pod["spec"]["containers"][0]["securityContext"]["runAsUser"] = user.clone();
        }

        let is_done = helper::with_pod(objects, &pod, async |helper| {
            let shell = async |script: &str| {
                exec::check(objects, &helper, &["sh", "-c", script], Box::new(io::empty()), &mut io::sink()).await
            };
            if shell("command -v tar && command -v sync").await.is_err() {
                return Ok(false);
            }
            copy(&helper).await?;
            shell(&format!("sync -f {MOUNT_POINT} 2>/dev/null || sync")).await?;
            Ok(true)
        });
        if is_done.await? {
            return Ok(());
        }
    }
    bail!("neither the service's image nor {FALLBACK_IMAGE} can run `sh` and `tar`")
}
