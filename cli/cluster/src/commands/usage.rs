//! `skiff usage`: prints what takes up the memory and the disks of each node.

use anyhow::bail;
use futures_util::stream::{self, StreamExt as _};
use skiff_base::escape::Escape as _;
use skiff_client::{Api, Error};
use skiff_console::print::JsonArgs;
use skiff_console::table::Table;
use skiff_console::units::binary_bytes;
use skiff_health::usage::{NodeUsage, Pool};
use skiff_operations::connection::ClusterArgs;
use skiff_operations::timeout::within;
use skiff_routes::node::USAGE;
use std::process::ExitCode;
use std::time::Duration;

const NODES_AT_ONCE: usize = 16;
/// A node walks all of its files.
const NODE_TIMEOUT: Duration = Duration::from_secs(120);
/// For all nodes together, the text adds up the smaller items.
const ITEMS_MAX: usize = 10;

/// Show what uses each machine's memory and disk: pods, volumes, images, caches, logs and backups
#[derive(clap::Args, Debug)]
#[command(mut_arg("namespace", |arg| arg.hide(true)))]
pub struct Options {
    /// The node to show in full [default: the largest items of each node]
    node: Option<String>,
    #[command(flatten)]
    output: JsonArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    if options.cluster.namespace.is_some() {
        bail!("machines belong to no namespace; omit --namespace");
    }

    let api = options.cluster.api()?;
    let mut nodes = node_names(&api).await?;
    if let Some(node) = &options.node {
        if !nodes.contains(node) {
            bail!("there is no node {node}; the nodes are {}", nodes.join(", "));
        }
        nodes = vec![node.clone()];
    }

    let responses = stream::iter(nodes.clone()).map(|node| measure(&api, node)).buffered(NODES_AT_ONCE);
    let mut measured = Vec::new();
    for (node, response) in nodes.iter().zip(responses.collect::<Vec<_>>().await) {
        match response {
            Ok(usage) => measured.push(usage),
            Err(error) => eprintln!("error: cannot measure node {node}: {}", format!("{error:#}").one_line()),
        }
    }

    let items_max = if options.node.is_some() { usize::MAX } else { ITEMS_MAX };
    options.output.print(&measured, || text(&measured, items_max))?;
    Ok(if measured.len() == nodes.len() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn node_names(api: &Api) -> anyhow::Result<Vec<String>> {
    let nodes = api.get("/api/v1/nodes").await?;
    let items = nodes["items"].as_array().into_iter().flatten();
    Ok(items.filter_map(|node| node["metadata"]["name"].as_str().map(str::to_owned)).collect())
}

async fn measure(api: &Api, node: String) -> anyhow::Result<NodeUsage> {
    let request = async {
        match api.request(&USAGE.at(node.as_str()), &()).await {
            // COMPAT(0.5): those agents lack the route.
            Err(Error::NotFound(_)) => bail!("it runs an older release; run `skiff upgrade`"),
            response => Ok(response?),
        }
    };
    within(NODE_TIMEOUT, request).await
}

fn text(nodes: &[NodeUsage], items_max: usize) -> String {
    let mut sections = Vec::new();
    for NodeUsage { node, memory, disks } in nodes {
        sections.extend([memory].into_iter().chain(disks).map(|pool| section(node, pool, items_max)));
    }
    sections.join("\n")
}

fn section(node: &str, pool: &Pool, items_max: usize) -> String {
    let name = pool.path.as_ref().map_or("Memory".into(), |path| format!("Disk of {}", path.display()));
    let used = binary_bytes(pool.used_bytes);
    let available = binary_bytes(pool.available_bytes);
    let heading = format!("{name} on {node}: {used} used, {available} available").one_line();

    let (listed, rest) = pool.items.split_at(pool.items.len().min(items_max));
    let mut rows: Vec<_> = listed.iter().map(|item| (item.bytes, item.to_string())).collect();
    if !rest.is_empty() {
        let label = format!("{} more, which `skiff usage {node}` lists", rest.len());
        rows.push((rest.iter().map(|item| item.bytes).sum(), label));
    }

    let rows = rows.into_iter().map(|(bytes, label)| [format!("{:>13}", binary_bytes(bytes)), label]);
    format!("{heading}\n{}", Table::without_header().rows(rows).trimmed().escaped_text())
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_health::usage::{Content, Item};

    #[test]
    fn adds_up_the_smaller_items() {
        let folder =
            Item { content: Content::Folder, namespace: "shop".into(), name: "/srv/a\nb".into(), bytes: 5 << 20 };
        let items = vec![Item::of_node(Content::Images, 2 << 20), folder];
        let pool = Pool::new(Some("/data".into()), 8 << 20, 1 << 30, items);

        let expected = [
            "Disk of /data on a: 8.00 MiB used, 1.00 GiB available",
            "     5.00 MiB   folder /srv/a b of shop",
            "     3.00 MiB   2 more, which `skiff usage a` lists",
        ];
        assert_eq!(section("a", &pool, 1).lines().collect::<Vec<_>>(), expected);
    }
}
