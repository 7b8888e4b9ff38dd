//! `skiff compose down`: removes a project's services, and on request its volumes.

use super::containers::specs;
use super::lifecycle::{self, StopArgs};
use super::objects::{CLAIM, Objects, PARTS, WORKLOADS, claims_of, service, template};
use super::project::ProjectArgs;
use super::record::StoredRecord;
use super::releases::Releases;
use super::removal::{self, Fate, Purpose, Removal};
use super::survey::Survey;
use super::{helper, joins};
use skiff_compose::inert::claims_in;
use skiff_json::Value;
use skiff_types::meta;
use std::collections::BTreeMap;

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
    #[arg(skip)]
    keeps_named_volumes: bool,
}

impl DownArgs {
    /// For `rm`, which leaves all but anonymous volumes alone.
    pub fn for_rm(stop: StopArgs, volumes: bool) -> DownArgs {
        DownArgs { volumes, remove_orphans: false, stop, keeps_named_volumes: true }
    }
}

/// It also works without a readable file.
pub async fn run(objects: &Objects, project: &ProjectArgs, args: DownArgs) -> anyhow::Result<()> {
    args.stop.waiting.lock(objects, "down").await?;
    remove(objects, project, args).await
}

/// The caller holds the project's lock.
pub async fn remove(objects: &Objects, project: &ProjectArgs, args: DownArgs) -> anyhow::Result<()> {
    let StopArgs { services, timeout, waiting } = args.stop;
    let declared = project.load().ok().map(|file| file.own_claims(&project.profile));
    project.ensure_is_deployed_project(objects, &Survey::load(objects).await?).await?;

    let (live_workloads, mut parts, mut claims) =
        tokio::try_join!(objects.list(&WORKLOADS), objects.list(&PARTS), objects.list(&[CLAIM]))?;
    if live_workloads.is_empty() && parts.is_empty() && claims.is_empty() {
        eprintln!("the project {} has nothing in the namespace {}", objects.project, objects.api.namespace);
        return Releases::delete_all(objects).await;
    }

    let workloads = lifecycle::select(&live_workloads, &services);
    let mounts = |workload: &Value, claim: &Value| claims_of(template(workload)).any(|name| name == meta::name(claim));
    if !services.is_empty() {
        parts.retain(|part| workloads.iter().any(|workload| service(workload) == service(part)));
        claims.retain(|claim| workloads.iter().any(|workload| mounts(workload, claim)));
    }

    // For a project of an earlier release, only the workloads show where its data is.
    let mut stored = StoredRecord::load(objects, &live_workloads).await?;
    if let Some(claims) = claims_in(workloads.iter().chain(&parts)) {
        stored.record.former_claims.get_or_insert_default().merge(claims);
    }
    stored.save(objects).await?;
    claims.retain(|claim| !args.keeps_named_volumes || Purpose::of(&stored.record, claim) == Purpose::Anonymous);

    // The NetworkPolicies protect the pods until they are gone.
    lifecycle::halt(objects, &workloads, timeout, waiting).await?;
    waiting.remove(objects, &workloads).await?;
    waiting.remove_quietly(objects, &helper::leftovers(objects).await?).await?;
    waiting.remove(objects, &parts).await?;
    if services.is_empty() {
        joins::sync(objects, &[]).await?;
        Releases::delete_all(objects).await?;
    }

    let mounted = if args.volumes { mounted_claims(objects).await? } else { Vec::new() };
    let removal = Removal { deletes_volumes: args.volumes, declared, mounted };
    let mut by_fate = BTreeMap::<Fate, Vec<Value>>::new();
    for claim in claims {
        let fate = removal.fate(meta::name(&claim), Purpose::of(&stored.record, &claim));
        by_fate.entry(fate).or_default().push(claim);
    }

    for (fate, claims) in by_fate {
        if fate == Fate::Deleted {
            waiting.remove(objects, &claims).await?;
        }
        if let Some(line) = removal::explain(fate, &claims, &objects.api.namespace) {
            eprintln!("{line}");
        }
    }

    // As in Docker, the next containers get new anonymous volumes.
    for container in workloads.iter().flat_map(|workload| specs(template(workload))) {
        stored.record.anonymous.remove(meta::str_at(container, &["name"]));
    }
    stored.save(objects).await
}

/// Another project of the namespace may share a volume.
async fn mounted_claims(objects: &Objects) -> anyhow::Result<Vec<String>> {
    let mut names = Vec::new();
    for kind in WORKLOADS {
        let workloads = objects.items(kind, &objects.collection(kind)).await?;
        names.extend(workloads.iter().flat_map(|workload| claims_of(template(workload))).map(String::from));
    }
    Ok(names)
}
