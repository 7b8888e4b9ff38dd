//! `skiff compose down`: removes a project's services, and on request its volumes.

use super::containers::specs;
use super::lifecycle::{self, StopArgs};
use super::objects::{CLAIM, Objects, PARTS, WORKLOADS, claims_of, service, template};
use super::{helper, record::StoredRecord};
use skiff_compose::{holds_bind_mount, is_named_volume};
use skiff_json::Value;
use skiff_types::meta;

/// Stop and remove the project's services; volumes are kept
#[derive(clap::Args, Debug)]
pub struct DownArgs {
    /// Also delete the named and anonymous volumes with their data, but never that of a bind mount
    #[arg(short, long)]
    volumes: bool,
    /// Accepted for compatibility; all services of the project are removed
    #[arg(long, hide = true)]
    remove_orphans: bool,
    #[command(flatten)]
    pub stop: StopArgs,
}

/// `declared` has the PVCs of the file's own named volumes, if the file is readable.
pub async fn run(objects: &Objects, args: DownArgs, declared: Option<Vec<String>>) -> anyhow::Result<()> {
    let StopArgs { services, timeout, waiting } = args.stop;
    let (all, mut parts, mut claims) =
        tokio::try_join!(objects.list(&WORKLOADS), objects.list(&PARTS), objects.list(&[CLAIM]))?;
    if all.is_empty() && parts.is_empty() && claims.is_empty() {
        eprintln!("the project {} has nothing in the namespace {}", objects.project, objects.api.namespace);
        return Ok(());
    }

    let workloads = lifecycle::select(&all, &services);
    let mounts = |workload: &Value, claim: &Value| claims_of(template(workload)).any(|name| name == meta::name(claim));
    if !services.is_empty() {
        parts.retain(|part| workloads.iter().any(|workload| service(workload) == service(part)));
        claims.retain(|claim| workloads.iter().any(|workload| mounts(workload, claim)));
    }

    // For a project of an earlier release, only the workloads show where its data is.
    let mut stored = StoredRecord::load(objects, &all).await?;
    stored.save(objects).await?;
    let (binds, mut claims): (Vec<_>, Vec<_>) =
        claims.into_iter().partition(|claim| holds_bind_mount(&stored.record, claim));

    // The NetworkPolicies protect the pods until they are gone.
    lifecycle::halt(objects, &workloads, timeout, waiting).await?;
    waiting.remove(objects, &workloads).await?;
    waiting.remove_quietly(objects, &helper::leftovers(objects).await?).await?;
    waiting.remove(objects, &parts).await?;

    let names = |claims: &[Value]| claims.iter().map(meta::name).collect::<Vec<_>>().join(", ");
    let is_declared =
        |claim: &Value| declared.as_ref().is_none_or(|all| all.iter().any(|name| name == meta::name(claim)));
    let released: Vec<_> = claims.extract_if(.., |claim| is_named_volume(claim) && !is_declared(claim)).collect();
    if !released.is_empty() {
        eprintln!("kept the volumes {}, which are external or unused in the file", names(&released));
    }
    if args.volumes {
        // Another project of the namespace may share a volume.
        let mut others = Vec::new();
        for kind in WORKLOADS {
            others.extend(objects.items(kind, &objects.collection(kind)).await?);
        }
        let (used, unused): (Vec<_>, Vec<_>) =
            claims.into_iter().partition(|claim| others.iter().any(|other| mounts(other, claim)));
        waiting.remove(objects, &unused).await?;
        if !used.is_empty() {
            eprintln!("kept the volumes {}, which other services use", names(&used));
        }
    } else if !claims.is_empty() {
        eprintln!("kept the volumes {}; -v deletes them", names(&claims));
    }
    if !binds.is_empty() {
        let namespace = &objects.api.namespace;
        eprintln!(
            "kept the data of bind mounts in {}; `skiff delete -n {namespace} pvc NAME` deletes it",
            names(&binds)
        );
    }

    // As in Docker, the next containers get new anonymous volumes.
    for container in workloads.iter().flat_map(|workload| specs(template(workload))) {
        stored.record.anonymous.remove(meta::str_at(container, &["name"]));
    }
    stored.save(objects).await
}
