//! `skiff volume ls`: the claims with their node, use and last backup, or the trash.

use futures_util::future::join_all;
use jiff::Timestamp;
use skiff_client::Api;
use skiff_console::print::JsonArgs;
use skiff_console::table::{Column, Table};
use skiff_console::units::binary_bytes;
use skiff_json::json;
use skiff_operations::connection::ClusterArgs;
use skiff_operations::timeout::within;
use skiff_operations::volume_moves::follow::describe;
use skiff_operations::volumes::{self, Trashed};
use skiff_operations::whatif::WhatIf;
use skiff_routes::{backup, node};
use skiff_storage::local_volumes::LocalVolume;
use skiff_storage::replicated::image_of;
use skiff_storage::volume_moves::{Move, Survey, TrashEntry, is_restoring};
use skiff_view::claims::volume_name;
use skiff_view::{Key, View};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Stands in the column of nodes.
const REPLICATED: &str = "(replicated)";
const STATS_TIMEOUT: Duration = Duration::from_secs(5);
/// One long path must not widen every row.
const WIDTH_MAX: usize = 200;

/// List the claims and Compose folders of all namespaces, or of one, with their node, use and last backup
#[derive(clap::Args, Debug)]
pub struct Options {
    /// List the deleted and moved volumes that are still kept
    #[arg(long)]
    trash: bool,
    #[command(flatten)]
    output: JsonArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Row<'a> {
    /// For a folder, `NAMESPACE:PATH`.
    claim: String,
    volume: Option<&'a str>,
    replicated: bool,
    /// Only of a `local-path` volume.
    node: Option<&'a str>,
    /// Of a `local-path` volume, and of a replicated one that a pod has mounted.
    used_bytes: Option<u64>,
    last_backup: Option<Timestamp>,
    #[serde(serialize_with = "size_or_zero")]
    size: Option<&'a str>,
    status: String,
}

/// Scripts add the sizes up. A folder or an unbound claim reserves nothing.
fn size_or_zero<S: serde::Serializer>(size: &Option<&str>, output: S) -> Result<S::Ok, S::Error> {
    output.serialize_str(size.unwrap_or("0Gi"))
}

pub async fn run(options: Options) -> anyhow::Result<()> {
    let api = options.cluster.api()?;
    let view = WhatIf::load(&api).await?.view;
    let is_shown = |namespace: &str| options.cluster.namespace.as_ref().is_none_or(|shown| shown == namespace);

    if options.trash {
        let mut entries = volumes::trash(&api, &view).await;
        entries.retain(|(_, entry)| is_shown(&entry.volume.namespace));
        let as_json = |(node, entry): &Trashed| json!({"id": entry.id, "claim": entry.volume.to_string(), "node": node, "deleted": deletion_time(entry), "reason": entry.reason});
        return options.output.print(&Vec::from_iter(entries.iter().map(as_json)), || trash_table(&entries));
    }

    let backups = api.request(&backup::STATUS, &()).await?;
    let (surveys, mounted) = tokio::join!(survey_nodes(&api, &view), measure_replicated(&api, &view));
    let moves: Vec<_> = view.persistent_volumes.values().filter_map(|volume| Move::of(volume)).collect();

    let mut rows = Vec::new();
    for (key, claim) in view.persistent_volume_claims.iter().filter(|(key, _)| is_shown(&key.namespace)) {
        let stored = view.volume_of(key);
        let is_foreign = |name: &str| stored.is_none() && view.persistent_volumes.get(&Key::new("", name)).is_some();
        let volume = volume_name(claim).filter(|name| !is_foreign(name));
        let local = stored.and_then(|stored| LocalVolume::of(stored));
        let is_replicated = stored.is_some_and(|stored| image_of(stored).is_some());

        let restoring = stored.filter(|stored| is_restoring(stored));
        let restoring = restoring.map(|_| "restoring; if `skiff backup restore` was interrupted, repeat it".into());

        let used = local.as_ref().and_then(|local| surveys.get(local.node)?.used.get(local.directory));
        let moving = moves
            .iter()
            .filter(|moving| volume.is_some_and(|name| moving.includes(name)))
            .max_by_key(|moving| moving.id);
        let phase = claim.status.as_ref().and_then(|status| status.phase.clone());

        rows.push(Row {
            claim: key.to_string(),
            volume,
            replicated: is_replicated,
            node: local.map(|local| local.node),
            used_bytes: if is_replicated { mounted.get(key).copied() } else { used.map(|used| used.bytes) },
            last_backup: volume.and_then(|name| backups.last_good_copy(name)),
            size: claim.status.as_ref().and_then(|status| Some(&*status.capacity.as_ref()?.get("storage")?.0)),
            status: moving.and_then(describe).or(restoring).or(phase).unwrap_or_default(),
        });
    }

    for folder in backups.data.iter().filter(|item| item.is_folder && is_shown(&item.namespace)) {
        let uncovered = folder.unsupported.as_ref().map(|reason| format!("in no backup: {reason}"));
        let uncovered = folder.is_node_deleted.then(|| "in no new backup: its Node is deleted".into()).or(uncovered);
        rows.push(Row {
            claim: folder.to_string(),
            volume: Some(&folder.id),
            replicated: false,
            node: Some(&folder.node),
            used_bytes: None,
            last_backup: backups.last_good_copy(&folder.id),
            size: None,
            status: uncovered.unwrap_or_else(|| "Folder".into()),
        });
    }

    rows.sort_by(|a, b| a.claim.cmp(&b.claim));
    options
        .output
        .print(&rows, || table(["CLAIM", "NODE", "SIZE", "USED", "LAST BACKUP", "STATUS"], rows.iter().map(cells)))
}

async fn survey_nodes<'v>(api: &Api, view: &'v View) -> BTreeMap<&'v str, Survey> {
    let mut directories: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for local in view.persistent_volumes.values().filter_map(|volume| LocalVolume::of(volume)) {
        directories.entry(local.node).or_default().push(local.directory);
    }

    let surveys = directories.into_iter().map(async |(node, directories)| {
        let survey = volumes::survey(api, node, &directories).await;
        Some((node, survey.inspect_err(|error| eprintln!("warning: cannot measure volumes: {error:#}")).ok()?))
    });
    join_all(surveys).await.into_iter().flatten().collect()
}

/// The used bytes by claim, from the nodes whose pods have replicated volumes.
async fn measure_replicated(api: &Api, view: &View) -> BTreeMap<Key, u64> {
    let pods = view.pods.values().filter(|pod| !pod.is_finished() && view.uses_replicated(pod));
    let nodes: BTreeSet<_> = pods.filter_map(|pod| pod.node.as_deref()).collect();
    let summaries = nodes.into_iter().map(async |node| {
        let summary = within(STATS_TIMEOUT, api.request(&node::STATS.at(node), &())).await;
        summary.inspect_err(|error| eprintln!("warning: cannot measure volumes on node {node}: {error:#}")).ok()
    });

    let summaries = join_all(summaries).await;
    let pods = summaries.into_iter().flatten().filter_map(|summary| summary.pods).flatten();
    let used = pods.filter_map(|pod| pod.volume).flatten().filter_map(|volume| {
        let claim = volume.pvc_ref?;
        Some((Key::new(claim.namespace, claim.name), volume.used_bytes?))
    });
    used.collect()
}

fn cells(row: &Row<'_>) -> [String; 6] {
    let no_backup = if row.node.is_some() || row.replicated { "never" } else { "-" };
    [
        row.claim.clone(),
        row.node.unwrap_or(if row.replicated { REPLICATED } else { "-" }).into(),
        row.size.unwrap_or("-").into(),
        row.used_bytes.map_or("-".into(), binary_bytes),
        row.last_backup.map_or(no_backup.into(), |time| format!("{time:.0}")),
        row.status.clone(),
    ]
}

fn deletion_time(entry: &TrashEntry) -> String {
    format!("{:.0}", Timestamp::from_millisecond(entry.deleted_unix_ms).unwrap_or_default())
}

pub fn trash_table(entries: &[Trashed]) -> String {
    let cells = |(node, entry): &Trashed| {
        let node = node.as_deref().unwrap_or(REPLICATED).into();
        [entry.id.clone(), entry.volume.to_string(), node, deletion_time(entry), entry.reason.clone()]
    };
    table(["ID", "CLAIM", "NODE", "DELETED", "REASON"], entries.iter().map(cells))
}

fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    Table::new(header).columns([Column::BytesUpTo(WIDTH_MAX); N]).rows(rows).trimmed().escaped_text()
}
