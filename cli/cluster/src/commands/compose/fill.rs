//! Gives new volumes their first content, before any service changes.

use super::containers::Container;
use super::objects::{Objects, claims_of, if_permitted, template};
use super::survey::Survey;
use super::{cp, exec, helper};
use anyhow::{Context as _, bail};
use skiff_compose::Conversion;
use skiff_console::progress::ProgressArgs;
use skiff_json::{Value, json};
use skiff_types::meta;
use std::io;

pub const MOUNT_POINT: &str = "/skiff-volume";
/// For services whose image has no `sh` or `tar`.
pub const FALLBACK_IMAGE: &str = "busybox:stable";
pub const IDLE: [&str; 3] = ["sh", "-c", "trap exit TERM; sleep 86400 & wait"];

/// Copies the folders of this machine. The record lists each PVC until then, so that an interrupted copy is repeated.
pub async fn from_folders(
    objects: &Objects,
    survey: &mut Survey,
    conversion: &Conversion,
    progress: ProgressArgs,
) -> anyhow::Result<()> {
    for (claim, source) in &conversion.fills {
        let user = conversion.objects().find(|object| claims_of(template(object)).any(|name| name == claim));
        let Some(workload) = user else { continue };

        let about = format!("copying {} to the volume {claim}", source.display());
        let _step = progress.step(&about);
        let name = source.file_name().filter(|_| source.is_file()).map_or(".".into(), |name| name.to_string_lossy());
        let copy = async |helper: &Container| cp::upload(objects, helper, source, MOUNT_POINT, &name, true).await;
        with_volume(objects, workload, claim, copy).await.context(about)?;

        survey.stored.record.unfilled.remove(claim);
        survey.stored.save(objects).await?;
    }
    Ok(())
}

/// Runs `copy` in a pod that mounts the claim on a node where the workload can run, and syncs the result.
pub async fn with_volume(
    objects: &Objects,
    workload: &Value,
    claim: &str,
    copy: impl AsyncFn(&Container) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let spec = &template(workload)["spec"];
    let main_container = &spec["containers"][0];
    for image in [meta::str_at(main_container, &["image"]), FALLBACK_IMAGE] {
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
        } else if let Some(user) = main_container["securityContext"].get("runAsUser") {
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
