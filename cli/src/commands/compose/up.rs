//! `skiff compose up`: checks and builds everything, then applies the services in the order of `depends_on`.

use super::objects::{CLAIM, Objects, PARTS, WORKLOADS, describe, kind, service};
use super::project::{ConvertArgs, ProjectArgs};
use super::ps;
use super::state::{POLL_INTERVAL, WaitArgs, is_finished};
use crate::commands::shared::{encode, query};
use anyhow::{Context as _, bail, ensure};
use skiff_client::ApiError;
use skiff_compose::{Build, Condition, Conversion, HASH_ANNOTATION, PROJECT_LABEL, Service};
use skiff_json::Value;
use skiff_runtime::image::ImageName;
use skiff_types::meta;

/// How often to look for the address of a published port.
const ADDRESS_ATTEMPTS: usize = 10;

/// Create or update the project's services, and wait until they are ready
#[derive(clap::Args, Debug)]
pub struct UpArgs {
    #[command(flatten)]
    convert: ConvertArgs,
    /// Wait only for the services that others depend on
    #[arg(short, long)]
    detach: bool,
    /// Wait for all services, even with --detach
    #[arg(long)]
    wait: bool,
    /// Build images even if the cluster has them
    #[arg(long)]
    build: bool,
    /// Remove the services that are no longer in the file
    #[arg(long)]
    remove_orphans: bool,
    #[command(flatten)]
    waiting: WaitArgs,
}

pub async fn run(project: &ProjectArgs, args: UpArgs) -> anyhow::Result<()> {
    let objects = &project.connect()?;
    let mut conversion = project.convert(&args.convert, own_node(objects).await)?;
    ensure!(conversion.missing.is_empty(), "{}\nnothing was changed", conversion.missing.join("\n"));
    let new = check(objects, &conversion).await?;
    for Service { build, objects: parts, .. } in &mut conversion.services {
        let (Some(build), Some(workload)) = (build, parts.last_mut()) else { continue };
        let digest = ensure_image(objects, project, &args, build).await?;
        let hash = &mut workload["spec"]["template"]["metadata"]["annotations"][HASH_ANNOTATION];
        *hash = format!("{}{digest}", hash.as_str().unwrap_or_default()).into();
    }
    for claim in &new {
        objects.apply(claim, false).await?;
    }
    prune(objects, &conversion, &args).await?;
    let workload = |name: &str| conversion.services.iter().find(|one| one.name == name)?.objects.last();
    for service in &conversion.services {
        for (workload, until) in service.depends_on.iter().filter_map(|(name, until)| Some((workload(name)?, until))) {
            args.waiting.until(objects, workload, *until).await?;
        }
        start(objects, service, args.waiting).await?;
    }
    for service in conversion.services.iter().filter(|_| args.wait || !args.detach) {
        args.waiting.until(objects, workload(&service.name).unwrap_or(&Value::Null), Condition::Healthy).await?;
    }
    warn_of_taken_ports(objects).await?;
    ps::run(objects, &ps::PsArgs::default()).await
}

/// The node that has this machine's name.
async fn own_node(objects: &Objects) -> Option<String> {
    let name = nix::unistd::gethostname().ok()?.into_string().ok()?.to_lowercase();
    objects.api.get(&format!("/api/v1/nodes/{}", encode(&name))).await.ok().map(|_| name)
}

/// Creates the namespace, and validates all else without writing it. Returns the PVCs that do not exist yet.
async fn check(objects: &Objects, conversion: &Conversion) -> anyhow::Result<Vec<Value>> {
    let (mut new, mut errors) = (Vec::new(), Vec::new());
    for object in conversion.objects() {
        let live = match objects.get(object).await {
            // A user with rights in one namespace may not read the namespace itself.
            Err(error)
                if kind(object) == "Namespace" && error.downcast_ref::<ApiError>().is_some_and(|e| e.code == 403) =>
            {
                continue;
            }
            live => live?,
        };
        match (kind(object), live) {
            ("Namespace", None) => drop(objects.apply(object, false).await?),
            ("Namespace", Some(_)) => {}
            (_, Some(live)) if live["metadata"]["labels"][PROJECT_LABEL] != objects.project.as_str() => {
                errors.push(format!(
                    "{} exists, but is not part of this project; choose another namespace with -n",
                    describe(object)
                ));
            }
            (CLAIM, Some(live)) if !live["metadata"]["deletionTimestamp"].is_null() => {
                errors.push(format!("{} is being deleted; wait until it is gone", describe(object)));
            }
            // A PVC keeps its size, and a Job is replaced.
            (CLAIM | "Job", Some(_)) => {}
            (kind, _) => {
                errors.extend(objects.apply(object, true).await.err().map(|error| format!("{error:#}")));
                new.extend((kind == CLAIM).then(|| object.clone()));
            }
        }
    }
    if errors.is_empty() { Ok(new) } else { bail!("{}\nno service was changed", errors.join("\n")) }
}

/// Builds and pushes an image if necessary, and returns its digest.
async fn ensure_image(
    objects: &Objects,
    project: &ProjectArgs,
    args: &UpArgs,
    build: &Build,
) -> anyhow::Result<String> {
    let name = ImageName::parse(&build.image)?.to_string();
    let digest = async || {
        let images = objects.api.images().await.context("listing the cluster's images")?;
        anyhow::Ok(images.into_iter().find(|image| image.reference == name).map(|image| image.digest))
    };
    if let Some(digest) = digest().await?.filter(|_| !args.build) {
        return Ok(digest);
    }
    let mut command = tokio::process::Command::from(skiff_daemon::process::self_command());
    command.args(["build", "--push", &format!("--tag={name}")]).args(&build.flags).args(project.cluster.arguments());
    command.args(args.waiting.progress.quiet.then_some("--quiet")).arg(&build.context).stdout(std::io::stderr());
    ensure!(command.status().await?.success(), "building {} failed; no service was changed", build.image);
    digest().await?.with_context(|| format!("the cluster does not have {name} after the build"))
}

/// Removes what the converted services no longer have, such as a published port, and on request whole services.
async fn prune(objects: &Objects, conversion: &Conversion, args: &UpArgs) -> anyhow::Result<()> {
    for kinds in [&WORKLOADS[..], &PARTS] {
        let mut stale = Vec::new();
        for live in objects.list(kinds).await? {
            let is_orphan = !conversion.defined.iter().any(|name| name == service(&live));
            let is_converted = conversion.services.iter().any(|one| one.name == service(&live));
            let is_wanted = conversion.objects().any(|object| describe(object) == describe(&live));
            // An alias may belong to a service that was not selected.
            let is_complete =
                args.convert.services.is_empty() || kind(&live) != "Service" || live["spec"]["clusterIP"] != "None";
            if !is_wanted && ((is_converted && is_complete) || (is_orphan && args.remove_orphans)) {
                stale.push(live);
            } else if is_orphan && WORKLOADS.contains(&kind(&live)) {
                eprintln!("warning: {} is no longer in the file; --remove-orphans removes it", service(&live));
            }
        }
        args.waiting.remove(objects, &stale).await?;
    }
    Ok(())
}

async fn start(objects: &Objects, service: &Service, waiting: WaitArgs) -> anyhow::Result<()> {
    for object in &service.objects {
        // As in Compose, a service that has exited runs again. A Job's template cannot be changed.
        if kind(object) == "Job"
            && let Some(live) = objects.get(object).await?
            && (is_finished(&live) || objects.apply(object, true).await.is_err())
        {
            waiting.remove(objects, &[live]).await?;
        }
        objects.apply(object, false).await?;
    }
    Ok(())
}

async fn warn_of_taken_ports(objects: &Objects) -> anyhow::Result<()> {
    let mut pending = Vec::new();
    for _ in 0..ADDRESS_ATTEMPTS {
        pending = objects.list(&["Service"]).await?;
        pending.retain(|one| {
            one["spec"]["type"] == "LoadBalancer" && one["status"]["loadBalancer"]["ingress"][0].is_null()
        });
        if pending.is_empty() {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    for published in pending {
        let about = format!("involvedObject.uid={},type=Warning", meta::uid(&published));
        let events = objects.api.get(&(objects.collection("Event") + &query(&[("fieldSelector", &about)]))).await?;
        let reason = events["items"][0]["message"].as_str().unwrap_or("they have no address yet");
        eprintln!("warning: the ports of {} are published on node ports instead: {reason}", service(&published));
    }
    Ok(())
}
