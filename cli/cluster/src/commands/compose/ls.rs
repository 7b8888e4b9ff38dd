//! `skiff compose ls`: the projects in the cluster.

use super::objects::{Objects, WORKLOADS, is_one_off};
use super::ps::{FormatArgs, table};
use anyhow::Context as _;
use serde::Serialize;
use skiff_compose::PROJECT_LABEL;
use skiff_operations::connection::query;
use skiff_types::meta;
use std::collections::BTreeMap;

/// List the projects that have running services
#[derive(clap::Args, Debug)]
pub struct LsArgs {
    /// Also list stopped projects
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    output: FormatArgs,
}

#[derive(Serialize)]
struct Row {
    name: String,
    namespace: String,
    services: usize,
    running: usize,
}

/// Lists all namespaces if that of `objects` is empty.
pub async fn run(objects: &Objects, args: &LsArgs) -> anyhow::Result<()> {
    let mut projects = BTreeMap::new();
    for kind in WORKLOADS.into_iter().chain(["Pod"]) {
        let path = objects.collection(kind) + &query(&[("labelSelector", PROJECT_LABEL)]);
        let found =
            objects.items(kind, &path).await.context("listing the projects; -n limits this to one namespace")?;
        for object in found.iter().filter(|object| !is_one_off(object)) {
            let name = meta::label(object, PROJECT_LABEL).unwrap_or_default().to_owned();
            let namespace = meta::namespace(object).to_owned();
            let row = projects.entry((name.clone(), namespace.clone())).or_insert(Row {
                name,
                namespace,
                services: 0,
                running: 0,
            });
            row.services += super::containers::specs(super::objects::template(object)).count();
            row.running += super::containers::of_pod(object).filter(|container| container.is_running()).count();
        }
    }

    let rows: Vec<_> = projects.into_values().filter(|row| args.all || row.running > 0).collect();
    let cells =
        |row: &Row| [row.name.clone(), row.namespace.clone(), row.services.to_string(), row.running.to_string()];
    let text = table(["NAME", "NAMESPACE", "SERVICES", "RUNNING"], rows.iter().map(cells));
    args.output.print(&rows, rows.iter().map(|row| &row.name), text)
}
